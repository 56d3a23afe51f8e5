package globals

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// Known is what must be known about a server before a State is applied to it.
type Known struct {
	Roles         []string // roles of earlier States, which may be dropped
	EventTriggers []string // event triggers of earlier States
	// Before is the State that was applied last, if that is known. What differs from it was
	// changed on this server alone.
	Before   *State
	Failed   []string // the steps that failed when Before was applied: these differences were never removed
	Renamed  []Change // roles of earlier States that were renamed on this server alone
	PutAside bool     // a role that cannot be dropped loses its rights and its name; see application.putAside
	// Changed, unless it is nil, names the only roles in which the server can differ from the State. It needs Before.
	Changed []string
	// Topics are the values that the server is to get. They need a database with Quorate, and Changed must be nil.
	Topics Topics
	// Installed says that the database has this version of Quorate's functions.
	Installed bool

	Bootstrap     string   // the bootstrap superuser; read from the server
	Login         string   // the role that logged in, if it is no superuser itself; read from the server
	Predefined    []string // roles that its version has; read from the server
	GrantorsCount bool     // whether grants depend on their grantor, from PostgreSQL 16 on; read from the server
}

// Problem is a difference that could not be removed, and the reason.
type Problem struct{ What, Why string }

func (p Problem) String() string { return p.What + ": " + p.Why }

// Outcome is what Apply has found and done.
type Outcome struct {
	Problems []Problem
	// Stray names the objects that were changed on this server alone, and that Apply made
	// equal to the State again, or could not.
	Stray []string
}

// roundsMax bounds how often the differences are determined again, which is necessary
// because one membership may depend on another. Rounds that leave fewer do not count.
const roundsMax = 6

// quiet keeps password verifiers, which are parameters of statements, out of the
// server's log. Where pgaudit is not loaded, its setting must not come into being: after
// the transaction it would be empty, and PostGIS could not be created in the session.
const quiet = `SET LOCAL log_statement = 'none'; SET LOCAL log_min_duration_statement = -1; SET LOCAL log_min_duration_sample = -1;
	SET LOCAL log_parameter_max_length = 0; SET LOCAL log_parameter_max_length_on_error = 0; SET LOCAL log_min_error_statement = 'panic';
	SET LOCAL auto_explain.log_min_duration = -1; SET LOCAL standard_conforming_strings = on;
	SELECT pg_catalog.set_config('pgaudit.log', 'none', true) WHERE pg_catalog.current_setting('pgaudit.log', true) IS NOT NULL`

// Apply makes the server and the database match a whole State, within the open transaction of
// a superuser's session. It returns an error only if the transaction is lost; single
// changes that fail are returned as problems.
func Apply(ctx context.Context, conn Conn, want State, known Known) (Outcome, error) {
	if want.Only != nil {
		return Outcome{}, errors.New("apply roles and settings: the state has only some of the roles")
	}
	a, here, err := begin(ctx, conn, &known)
	if err != nil {
		return Outcome{}, err
	}
	if known.Changed != nil {
		want, known.Before = a.compareOnly(known.Changed, *known.Before, want), nil // nothing was changed here alone
	}
	var strays []string
	if !want.WithoutRoles {
		if len(want.Renamed) > 0 { // afterwards the leader's new names would look like changes made here
			have, err := a.read()
			if err != nil {
				return Outcome{}, err
			}
			strays = stray(have, known, here)
		}
		want.Renamed = renamedBack(want, known)
		if err := a.rename(want, known); err != nil {
			return Outcome{}, err
		}
	}
	have, err := a.converge(func(have State) []step {
		if strays == nil {
			strays = stray(have, known, here)
		}
		return plan(have, want, known, here)
	})
	if err != nil {
		return Outcome{}, err
	}
	for _, s := range reassignments(want.Reassigned, have, a.aside) {
		if _, err := a.run(s); err != nil {
			return Outcome{}, err
		}
	}
	if len(want.Reassigned) > 0 { // which takes the database and event triggers along
		if have, err = a.converge(func(have State) []step { return plan(have, want, known, here) }); err != nil {
			return Outcome{}, err
		}
	}
	if err := a.template(here, want.Template); err != nil {
		return Outcome{}, err
	}
	for _, x := range want.Indexes {
		var there bool
		err := conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
			WHERE n.nspname = $1 AND c.relname = $2)`, x.Schema, x.Name).Scan(&there)
		if err != nil {
			return Outcome{}, fmt.Errorf("look for index %s: %w", x.Name, err)
		}
		if there {
			continue
		}
		s := step{"create index " + x.Name, []statement{{sql: x.Definition}}}
		if x.Comment != nil {
			s.statements = append(s.statements, statement{sql: "COMMENT ON INDEX " + quote(x.Schema) + "." + quote(x.Name) + " IS " + literal(x.Comment)})
		}
		if _, err := a.run(s); err != nil {
			return Outcome{}, err
		}
	}
	if len(drops(have, want, known)) > 0 {
		if have, err = a.converge(func(have State) []step { return drops(have, want, known) }); err != nil {
			return Outcome{}, err
		}
		if known.PutAside {
			if err := a.putAside(have, want, known); err != nil {
				return Outcome{}, err
			}
		}
	}
	return Outcome{Problems: a.problems(), Stray: a.changed(strays)}, nil
}

// begin reads what Known has from the server, and the name of the current database.
func begin(ctx context.Context, conn Conn, known *Known) (_ *application, here string, err error) {
	if _, err := conn.Exec(ctx, quiet); err != nil {
		return nil, "", fmt.Errorf("apply roles and settings: %w", err)
	}
	err = conn.QueryRow(ctx, `SELECT current_database(), (SELECT rolname FROM pg_catalog.pg_authid WHERE oid = 10),
		ARRAY(SELECT rolname::text FROM pg_catalog.pg_authid WHERE rolname LIKE 'pg\_%'), current_setting('server_version_num')::int >= 160000,
		coalesce((SELECT rolname FROM pg_catalog.pg_authid WHERE rolname = session_user AND NOT rolsuper), '')`).
		Scan(&here, &known.Bootstrap, &known.Predefined, &known.GrantorsCount, &known.Login)
	if err != nil {
		return nil, "", fmt.Errorf("apply roles and settings: %w", err)
	}
	a := &application{ctx: ctx, conn: conn, query: Query, done: map[string]bool{}, failed: map[string]string{}, withTopics: len(known.Topics) > 0}
	if known.Installed {
		a.query = installedQuery
	}
	return a, here, nil
}

// application runs steps, each isolated so that its failure does not affect the others.
type application struct {
	ctx    context.Context
	conn   Conn
	query  string            // reads the server's State
	done   map[string]bool   // by the step's name
	failed map[string]string // reason, by the step's name
	aside  map[string]string // dropped roles whose names others took over: what they are called until they are dropped here
	only   []string          // the roles that are read from the server; nil: all
	others []Role            // the remaining ones

	withTopics bool // the server's topics are read too
}

// rename renames the roles that came from leaders and still have their old names here.
// The new name may belong to a role that is renamed too, or that the leader has dropped.
func (a *application) rename(want State, known Known) error {
	if len(want.Renamed) == 0 {
		return nil
	}
	var here map[string]uint32 // all roles, with their oids
	var movable []string
	err := a.conn.QueryRow(a.ctx, `SELECT (SELECT jsonb_object_agg(rolname, oid::bigint) FROM pg_catalog.pg_roles),
		ARRAY(SELECT rolname::text FROM pg_catalog.pg_roles WHERE oid <> 10 AND rolname <> session_user AND rolname::text IN (SELECT pg_catalog.unnest($1::text[])))`, known.Roles).Scan(&here, &movable)
	if err != nil {
		return fmt.Errorf("look for renamed roles: %w", err)
	}
	s, aside := renames(want, here, movable)
	if len(s.statements) == 0 {
		return nil
	}
	done, err := a.run(s)
	if done {
		a.aside = aside
		if a.only != nil {
			a.only = slices.AppendSeq(a.only, maps.Values(aside))
		}
	}
	return err
}

// template sets IS_TEMPLATE of the current database, unless want is nil.
func (a *application) template(here string, want *bool) error {
	if want == nil {
		return nil
	}
	var is bool
	if err := a.conn.QueryRow(a.ctx, "SELECT datistemplate FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()").Scan(&is); err != nil {
		return fmt.Errorf("look whether the database is a template: %w", err)
	}
	if is == *want {
		return nil
	}
	_, err := a.run(step{"IS_TEMPLATE of the database", []statement{{sql: "ALTER DATABASE " + quote(here) + " IS_TEMPLATE " + boolean(*want)}}})
	return err
}

// converge runs the steps that are due until none is, or none of them succeeds. It
// returns the resulting state.
func (a *application) converge(due func(State) []step) (State, error) {
	for round, fewest := 0, math.MaxInt; ; round++ {
		have, err := a.read()
		if err != nil {
			return have, err
		}
		steps := due(have)
		if len(steps) < fewest {
			round, fewest = 0, len(steps)
		}
		if len(steps) == 0 || round == roundsMax {
			return have, nil
		}
		progress := false
		for _, s := range steps {
			done, err := a.run(s)
			if err != nil {
				return have, err
			}
			progress = progress || done
		}
		if !progress {
			return have, nil
		}
	}
}

// run reports whether a step succeeded. It returns an error only if that ends the
// transaction.
func (a *application) run(s step) (bool, error) {
	if _, err := a.conn.Exec(a.ctx, "SAVEPOINT quorate_globals"); err != nil {
		return false, fmt.Errorf("%s: %w", s.name, err)
	}
	for _, st := range s.statements {
		_, err := a.conn.Exec(a.ctx, st.sql, st.args...)
		if err == nil {
			continue
		}
		var pg *pgconn.PgError
		if !errors.As(err, &pg) || passing(pg.Code) {
			return false, fmt.Errorf("%s: %w", s.name, err)
		}
		if _, err := a.conn.Exec(a.ctx, "ROLLBACK TO SAVEPOINT quorate_globals"); err != nil {
			return false, fmt.Errorf("%s: %w", s.name, err)
		}
		a.failed[s.name] = pg.Message // without the detail, which may show a row
		return false, nil
	}
	delete(a.failed, s.name)
	a.done[s.name] = true
	if _, err := a.conn.Exec(a.ctx, "RELEASE SAVEPOINT quorate_globals"); err != nil {
		return false, fmt.Errorf("%s: %w", s.name, err)
	}
	return true, nil
}

// passing reports whether an SQLSTATE stands for a temporary condition: a lock, a
// deadlock, a shutdown.
func passing(code string) bool {
	return code == "55P03" || strings.HasPrefix(code, "40") || strings.HasPrefix(code, "57") || strings.HasPrefix(code, "53") || strings.HasPrefix(code, "XX")
}

func (a *application) problems() []Problem {
	var all []Problem
	for _, name := range sortedKeys(a.failed, nil) {
		all = append(all, Problem{What: name, Why: a.failed[name]})
	}
	return all
}

// changed returns the objects of those steps among names that were necessary.
func (a *application) changed(names []string) (objects []string) {
	for _, name := range names {
		if _, failed := a.failed[name]; failed || a.done[name] {
			objects = append(objects, object(name))
		}
	}
	slices.Sort(objects)
	return slices.Compact(objects)
}
