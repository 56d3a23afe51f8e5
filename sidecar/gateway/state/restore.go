package state

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
)

// askDefaults returns the defaults of a session, and whether it has one of the custom settings in $1.
const askDefaults = `SELECT (` + roleDefaults + `),
	EXISTS (SELECT FROM pg_catalog.unnest($1::pg_catalog.text[]) n WHERE pg_catalog.current_setting(n, true) <> '')`

// Restore gives a new session the state of another. It returns what the server reported of its settings meanwhile. It
// notes in b whether types that the client was told of have other numbers there, and in s.Deferred the statements that
// are not valid there.
func (s *State) Restore(b *routing.Backend, knows tracker.KnownTypes) (reported []byte, err error) {
	// Most sessions that fail over have nothing but statements, and each round trip delays them.
	if len(s.settings) > 0 || s.unnamed != nil || !s.timeout.Null {
		if reported, b.Renumbered, err = s.restore(b.Conn, knows); err != nil {
			return nil, err
		}
	}
	return reported, s.prepareFollowed(b.Conn)
}

// restore is Restore without the statements that the tracker has followed. A client that has looked up a type that is
// renumbered may use the old number.
func (s *State) restore(conn io.ReadWriter, knows tracker.KnownTypes) (reported []byte, renumbered bool, err error) {
	for _, p := range s.prepared {
		knows.Told = knows.Told || slices.ContainsFunc(p.types, func(oid uint32) bool { return oid >= tracker.FirstOwnOID })
	}
	shared, differed, earlier, err := s.sharedTypes(conn)
	if err != nil {
		return nil, false, err
	}
	request := script.Script{}
	request.Run("SET statement_timeout = 0")
	request.Run("DEALLOCATE ALL") // what an attempt that failed has prepared, which no rollback removes
	learned := 0                  // rows about them
	if s.learned != "" {
		request.Run(learnedTypes, s.numbers)
		learned = 1
	}
	if knows.Told || knows.All {
		request.Run(digestOfTypes)
	}
	for _, setting := range s.settings {
		set(&request, setting)
	}
	request.Run("SELECT " + withoutJIT)
	for _, channel := range s.channels {
		request.Run("LISTEN " + pgx.Identifier{channel}.Sanitize())
	}
	for _, p := range s.prepared {
		if p.sql {
			request.Run(p.statement)
		} else {
			request.Add(&pgproto3.Parse{Name: p.name, Query: p.statement, ParameterOIDs: inferred(p.types, shared)})
		}
	}
	if knows.Told || knows.All {
		request.Run(parameterTypes)
	}
	if s.unnamed != nil {
		var unnamed pgproto3.Parse
		if err := unnamed.Decode(s.unnamed); err != nil {
			return nil, false, err
		}
		request.Add(&pgproto3.Parse{Query: unnamed.Query, ParameterOIDs: inferred(unnamed.ParameterOIDs, shared)})
	}
	request.Run(askDefaults, array(s.unset))
	set(&request, s.timeout)
	rows, reported, err := request.Send(conn)
	const why = "types have other numbers in the other region, and its driver may remember them"
	misled := learned > 0 && len(rows) > 0 && rows[0][0] != s.learned
	renumbered = (knows.Told || knows.All) && (len(rows) <= learned || !slices.Equal(rows[learned], []string{s.types}))
	switch {
	case err != nil && (misled || renumbered && len(rows) > learned): // or replay is behind
		return nil, false, fmt.Errorf("%s (%w)", why, err)
	case err != nil:
		return nil, false, err
	case misled || renumbered && knows.All || (renumbered || differed) && !slices.Equal(rows[len(rows)-2], []string{s.takes}):
		return nil, false, &Immovable{Reason: why}
	case len(rows) == 0 || !s.hasDefaults(rows[len(rows)-1]):
		return nil, false, &Immovable{Reason: "the defaults of its role or database have changed since it began"}
	}
	return append(earlier, reported...), renumbered, nil
}

// set adds a statement that makes a setting, and returns no row.
func set(request *script.Script, s sqltext.Setting) {
	switch {
	case s.Command != "":
		request.Run(s.Command)
	case s.Null:
		request.Run("SELECT WHERE pg_catalog.set_config($1, NULL, false) IS NULL", s.Name)
	default:
		request.Run("SELECT WHERE pg_catalog.set_config($1, $2, false) IS NULL", s.Name, s.Value)
	}
}

// hasDefaults takes the row of askDefaults.
func (s *State) hasDefaults(row []string) bool {
	return len(row) == 2 && (s.defaults == nil || row[0] == *s.defaults) && row[1] == "f"
}

// prepareFollowed prepares the statements that the tracker has followed, except those with types of the database, which
// were read. One that is not valid, or has other result columns than the client expects, is deferred.
func (s *State) prepareFollowed(conn io.ReadWriter) error {
	if len(s.followed) == 0 {
		return nil
	}
	var request, placeholders script.Script
	for _, f := range s.followed {
		request.Run(WithoutTimeout)
		if !f.OwnTypes() {
			request.Add(&pgproto3.Parse{Name: f.Name, Query: f.Text, ParameterOIDs: f.Types})
		}
		request.Add(&pgproto3.Describe{ObjectType: 'S', Name: f.Name})
		request.Sync()
	}
	if _, _, err := request.Send(conn); err != nil && !script.IsSQLState(err) {
		return err
	}
	s.Deferred = map[string][]byte{}
	for i, f := range s.followed {
		if !request.Failed[i] && f.Fits(request.Described[i]) {
			continue
		}
		if !s.deferText(f.Name, f.Text, f.Types) {
			return errors.New(notValid)
		}
		placeholders.Add(&pgproto3.Close{ObjectType: 'S', Name: f.Name})
		placeholders.Add(&pgproto3.Parse{Name: f.Name, Query: tracker.Placeholder, ParameterOIDs: slices.DeleteFunc(slices.Clone(f.Types), func(oid uint32) bool { return oid == 0 })})
	}
	if len(s.Deferred) == 0 {
		return nil
	}
	_, _, err := placeholders.Send(conn)
	return err
}

// Open opens the session that is to get a state. If its server has other defaults than the client was told, it opens
// another one with the old values in the start-up packet, because RESET leads back to those. otherDefaults is that
// of the tracker.
func Open(o routing.Request, otherDefaults func(greeting []byte) map[string]string, open func(routing.Request) (*routing.Backend, error)) (*routing.Backend, error) {
	b, err := open(o)
	if err != nil {
		return nil, err
	}
	kept := otherDefaults(b.Greeting)
	if len(kept) == 0 {
		return b, nil
	}
	b.Close()
	o.Parameters = maps.Clone(o.Parameters)
	for name, value := range kept {
		maps.DeleteFunc(o.Parameters, func(given, _ string) bool { return sqltext.Lower(given) == sqltext.Lower(name) })
		o.Parameters[name] = value
	}
	return open(o)
}
