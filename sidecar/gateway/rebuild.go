package gateway

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/pgwire"
)

// checkCommits returns an error if the client of a new session may have been told of commits that the log
// lacks. committed says that it is about to be told of one that the log has.
func checkCommits(conn io.ReadWriter, committed bool) error {
	var request script.Script
	request.Run(`SELECT pg_catalog.current_setting('synchronous_commit'), pg_catalog.current_setting('session_replication_role')`)
	rows, _, err := request.Send(conn)
	switch {
	case err != nil:
		return err
	case len(rows) != 1 || len(rows[0]) != 2:
		return pgwire.ErrMalformed
	case rows[0][0] == "off", rows[0][0] == "local", rows[0][1] == "replica":
		return errors.New("its commits do not wait for the log")
	case rows[0][0] == "remote_apply" && committed:
		return errors.New("its commit was to wait until the followers have applied it")
	}
	return nil
}

// rebuild gives a new server session the state that was read of a lost one, unless that is nil, and its
// statements. If doomed is set, it leaves the server in a failed transaction block. It returns what the server
// has reported of its settings, and the statements that are deferred.
func rebuild(b *routing.Backend, was *state, knows tracker.KnownTypes, statements []tracker.Statement, unnamed []byte, doomed bool) (reported []byte, deferred map[string][]byte, err error) {
	if was != nil {
		if reported, b.Renumbered, err = was.restore(b.Conn, knows); err != nil {
			return nil, nil, err
		}
	}
	if deferred, err = prepareAgain(b.Conn, statements); err != nil {
		return nil, nil, err
	}
	if unnamed != nil {
		request := script.Script{Messages: pgwire.Frame('P', unnamed)}
		if _, _, err := request.Send(b.Conn); err != nil {
			return nil, nil, fmt.Errorf("a statement that it has prepared is not valid any more (%w)", err)
		}
	}
	if doomed {
		err = failBlock(b.Conn)
	}
	return reported, deferred, err
}

// prepareAgain prepares statements, except those with types of the database, which are part of the state.
// One that is not valid, or has other result columns than the client expects, is deferred.
func prepareAgain(conn io.ReadWriter, statements []tracker.Statement) (deferred map[string][]byte, err error) {
	if len(statements) == 0 {
		return nil, nil
	}
	var request, placeholders script.Script
	for _, s := range statements {
		request.Run(withoutTimeout)
		if !s.OwnTypes() {
			request.Add(&pgproto3.Parse{Name: s.Name, Query: s.Text, ParameterOIDs: s.Types})
		}
		request.Add(&pgproto3.Describe{ObjectType: 'S', Name: s.Name})
		request.Sync()
	}
	if _, _, err := request.Send(conn); err != nil && !script.IsSQLState(err) {
		return nil, err
	}
	deferred = map[string][]byte{}
	for i, s := range statements {
		if !request.Failed[i] && s.Fits(request.Described[i]) {
			continue
		}
		message, err := (&pgproto3.Parse{Query: s.Text, ParameterOIDs: s.Types}).Encode(nil)
		if err != nil || s.OwnTypes() {
			return nil, errors.New("a statement that it has prepared is not valid any more")
		}
		deferred[s.Name] = message[pgwire.HeaderBytes+1:] // without the empty name
		placeholders.Add(&pgproto3.Close{ObjectType: 'S', Name: s.Name})
		placeholders.Add(&pgproto3.Parse{Name: s.Name, Query: tracker.Placeholder, ParameterOIDs: slices.DeleteFunc(slices.Clone(s.Types), func(oid uint32) bool { return oid == 0 })})
	}
	if len(deferred) > 0 {
		_, _, err = placeholders.Send(conn)
	}
	return deferred, err
}

// failBlock leaves the server in a transaction block that has failed.
func failBlock(conn io.ReadWriter) error {
	var request script.Script
	request.Run("BEGIN")
	request.Run(`SELECT pg_catalog.current_setting('leader changed: the transaction of this session was lost')`)
	if _, _, err := request.Send(conn); !script.IsSQLState(err) || request.Status != tracker.Failed {
		return errors.Join(errors.New("its transaction could not be failed"), err)
	}
	return nil
}
