package state

import (
	"errors"
	"io"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// New returns the state of a session that has just begun.
func New() *State { return &State{timeout: sqltext.Setting{Name: timeoutSetting, Null: true}} }

// Remember hands a state that was just read ahead of time to the session's tracker, which follows the statements of
// Parse messages from now on. The state keeps those that take types of the database. immovable says that Read has
// found an obstacle.
func (s *State) Remember(t *tracker.Tracker, immovable bool) {
	reading := tracker.Reading{Holds: immovable || s.Listens()}
	s.prepared = slices.DeleteFunc(s.prepared, func(p prepared) bool {
		one := tracker.Statement{Name: p.name, Text: p.statement, Types: p.types}
		if !p.sql {
			reading.Statements = append(reading.Statements, one)
		}
		return !p.sql && !one.OwnTypes()
	})
	for _, p := range s.prepared {
		reading.Others = append(reading.Others, p.name)
		reading.Changer = reading.Changer || p.sql && sqltext.PreparesChange(p.statement)
	}
	t.Read(reading)
	if s.routines != nil {
		for _, p := range s.prepared {
			sqltext.Analyze(p.statement, false).EachCall(s.routines.Add)
		}
		t.Prune(s.routines)
		s.routines = nil
	}
}

// After returns the state that the session has now, if the tracker does not call it unread. The caller must compare
// the defaults of its role and database.
func (s *State) After(t *tracker.Tracker) *State {
	now, changes := *s, t.Changes()
	now.change(changes)
	now.defaults, now.followed, now.unnamed = nil, t.Statements(), t.Unnamed()
	now.unset = slices.DeleteFunc(slices.Clone(s.unset), func(name string) bool { return slices.Contains(changes.Defined, sqltext.Lower(name)) })
	now.prepared = slices.DeleteFunc(slices.Clone(s.prepared), func(p prepared) bool { return slices.Contains(changes.Deallocated, p.name) })
	return &now
}

// change adds settings to those that were read, without changing the old list. The session's identity comes last,
// because it may take away the right to make the others.
func (s *State) change(c tracker.Changes) {
	var settings, identity []sqltext.Setting
	for _, read := range s.settings {
		switch {
		case tracker.IsIdentity(read.Name):
			identity = append(identity, read)
		case !c.ResetAll:
			settings = append(settings, read)
		case sqltext.IsCustom(read.Name):
			settings = append(settings, sqltext.Setting{Name: read.Name, Null: true})
		}
	}
	if c.ResetAll {
		s.timeout = New().timeout
	}
	for _, name := range c.Defined {
		if !slices.ContainsFunc(settings, func(read sqltext.Setting) bool { return sqltext.Lower(read.Name) == name }) {
			settings = append(settings, sqltext.Setting{Name: name, Null: true})
		}
	}
	for _, made := range c.Settings {
		switch {
		case tracker.IsIdentity(made.Name):
			identity = append(identity, made)
		case made.Name == timeoutSetting:
			s.timeout = made
		default:
			settings = append(settings, made)
		}
	}
	s.settings = append(settings, identity...)
}

// RestoreSetting gives a server the session's value of one setting, whose name is in lower case.
func (s *State) RestoreSetting(conn io.ReadWriter, name string) error {
	for _, setting := range slices.Backward(s.settings) {
		var request script.Script
		switch {
		case sqltext.Lower(setting.Name) != name:
			continue
		case setting.Command != "":
			request.Run(setting.Command)
		case setting.Null:
			return nil
		default:
			request.Run("SELECT pg_catalog.set_config($1, $2, false)", name, setting.Value)
		}
		_, _, err := request.Send(conn)
		return err
	}
	return nil
}

// CheckCommits returns an error if the client of a new session may have been told of commits that the log
// lacks. committed says that it is about to be told of one that the log has.
func CheckCommits(conn io.ReadWriter, committed bool) error {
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

// FailBlock leaves the server in a transaction block that has failed.
func FailBlock(conn io.ReadWriter) error {
	var request script.Script
	request.Run("BEGIN")
	request.Run(`SELECT pg_catalog.current_setting('leader changed: the transaction of this session was lost')`)
	if _, _, err := request.Send(conn); !script.IsSQLState(err) || request.Status != tracker.Failed {
		return errors.Join(errors.New("its transaction could not be failed"), err)
	}
	return nil
}
