package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/globals"
	"quorate/replication/ownname"
)

// LeaveRolesOut sets whether this region omits roles and their privileges from what it
// sends as the leader.
func LeaveRolesOut(ctx context.Context, conn *pgx.Conn, out bool) error {
	if err := commitLocally(ctx, conn, "UPDATE quorate.globals SET without_roles = $1, mark = NULL WHERE without_roles <> $1", out); err != nil {
		return fmt.Errorf("record whether roles are replicated: %w", err)
	}
	return nil
}

// GlobalsChanged reports whether Committed.Announce has anything to do about commits that
// are visible, which is cheaper.
func GlobalsChanged(ctx context.Context, conn *pgx.Conn) (changed bool, err error) {
	if err := conn.QueryRow(ctx, "SELECT changed FROM quorate.globals_look").Scan(&changed); err != nil {
		return false, fmt.Errorf("look whether roles or settings have changed: %w", err)
	}
	return changed, nil
}

// KeepGlobals records which roles and event triggers came with an image, so that they
// are dropped here when the leader drops them. earlier are the roles that the database
// before the image had recorded: if the leader has dropped one in the meantime, the next
// State drops it here.
func KeepGlobals(ctx context.Context, conn globals.Conn, brought globals.State, earlier []string) (AppliedGlobals, error) {
	return keepGlobals(ctx, conn, brought, globals.Known{Roles: earlier})
}

// keepGlobals records the roles and event triggers of a State, and the known ones. The result has only the
// roles of known.Changed, unless that is nil.
func keepGlobals(ctx context.Context, conn globals.Conn, applied globals.State, known globals.Known) (AppliedGlobals, error) {
	now := AppliedGlobals{State: applied}
	roles, eventTriggers := applied.Names()
	if known.Changed != nil {
		roles = slices.DeleteFunc(roles, func(role string) bool { return !slices.Contains(known.Changed, role) })
	}
	if _, err := conn.Exec(ctx, "SELECT quorate.keep_globals_of($1, $2, $3)", append(roles, known.Roles...), append(eventTriggers, known.EventTriggers...), known.Changed); err != nil {
		return now, fmt.Errorf("record which roles are replicated: %w", err)
	}
	if err := conn.QueryRow(ctx, "SELECT g.mark, "+present+" FROM quorate.globals g", known.Changed).Scan(&now.Mark, &now.Roles, &now.EventTriggers); err != nil {
		return now, fmt.Errorf("read which roles are replicated: %w", err)
	}
	return now, nil
}

// ReplicatedRoles returns the roles that came from leaders, as this database has them
// recorded; all, if it has led since it last applied a State.
func ReplicatedRoles(ctx context.Context, conn globals.Conn) (roles []string, err error) {
	err = conn.QueryRow(ctx, `SELECT ARRAY(SELECT value FROM pg_catalog.jsonb_each_text(quorate.recorded_roles())
		UNION SELECT rolname::text FROM pg_catalog.pg_authid WHERE oid >= 16384 AND '' = ANY (g.event_triggers) AND NOT g.without_roles) FROM quorate.globals g`).Scan(&roles)
	if err != nil {
		return nil, fmt.Errorf("read which roles are replicated: %w", err)
	}
	return roles, nil
}

// AppliedGlobals is the last State that was applied to a server, and what the server was
// like then. It tells changes that were made there alone from those of the leader.
type AppliedGlobals struct {
	State         globals.State     `json:"state"`
	Mark          int64             `json:"mark"`  // as quorate.globals has it
	Roles         map[uint32]string `json:"roles"` // names by oid, with those that only this server has
	EventTriggers []string          `json:"event_triggers"`
	Failed        []string          `json:"failed,omitempty"` // what of State could not be applied
}

// GlobalsMarks returns the mark of the state that was last sent or applied, and that of the
// current one. They differ if a role or setting has been written since, or REASSIGN OWNED has
// run. recorded is 0 if there is none.
func GlobalsMarks(ctx context.Context, conn *pgx.Conn) (recorded, current int64, err error) {
	err = conn.QueryRow(ctx, "SELECT coalesce(g.mark, 0), quorate.globals_mark() # quorate.gave_away()::int::bigint FROM quorate.globals g").Scan(&recorded, &current)
	if err != nil {
		return 0, 0, fmt.Errorf("look whether roles or settings have changed: %w", err)
	}
	return recorded, current, nil
}

// ApplyGlobals applies a State that the leader sent to this server and database. It
// runs within the open transaction of a session that replays it, or that retries it.
//
// before is what was applied to this server last or, failing that, at another time; nil if nothing is known. With
// created, roles and event triggers that were created on this server since then are dropped, unless the
// leader has them too, and what REASSIGN OWNED has given away here is given back. A role that
// cannot be dropped is put aside.
//
// spared names the roles of an image that is being loaded on this server. Those that were created since before
// stay for now, and still count as created here at the next call.
func ApplyGlobals(ctx context.Context, conn globals.Conn, want globals.State, before *AppliedGlobals, created bool, spared ...string) (AppliedGlobals, globals.Outcome, error) {
	changed, err := onlyChanged(ctx, conn, want, before)
	if err != nil {
		return AppliedGlobals{}, globals.Outcome{}, err
	}
	known := globals.Known{PutAside: created, Changed: changed, Installed: true}
	if !created {
		return applyGlobals(ctx, conn, want, before, known, spared)
	}
	for tries, begin := 1, "SAVEPOINT apply_globals"; ; tries, begin = tries+1, "ROLLBACK TO apply_globals" {
		if _, err := conn.Exec(ctx, begin); err != nil {
			return AppliedGlobals{}, globals.Outcome{}, fmt.Errorf("apply roles and settings: %w", err)
		}
		now, outcome, err := applyGlobals(ctx, conn, want, before, known, spared)
		if err == nil {
			_, err = conn.Exec(ctx, "RELEASE apply_globals")
		}
		if !errors.Is(err, errRenamedMeanwhile) || tries == applyTries {
			return now, outcome, err
		}
		known.Changed = nil
	}
}

// applyTries bounds the attempts of ApplyGlobals beside sessions that rename roles.
const applyTries = 5

// errRenamedMeanwhile says that a role was missed under its name. It would be created again, and the renamed one would pass
// for one of the server's own.
var errRenamedMeanwhile = errors.New("another session has renamed a role while the leader's roles were applied")

// requireNames returns errRenamedMeanwhile unless each recorded role has its recorded name, the one that it had at first,
// or one that applying the State has given it.
func requireNames(ctx context.Context, conn globals.Conn, recorded, atFirst map[uint32]string, want globals.State) error {
	var now map[uint32]string
	err := conn.QueryRow(ctx, `SELECT coalesce(jsonb_object_agg(a.oid, a.rolname), '{}') FROM unnest($1::oid[]) r (oid) JOIN pg_catalog.pg_authid a ON a.oid = r.oid
		WHERE a.rolname !~ '`+ownname.DroppedRole+`'`, slices.Collect(maps.Keys(recorded))).Scan(&now)
	if err != nil {
		return fmt.Errorf("read the names of the replicated roles: %w", err)
	}
	for oid, name := range now {
		if name != recorded[oid] && name != atFirst[oid] && !slices.ContainsFunc(want.Renamed, func(c globals.Change) bool { return c.To == name }) {
			return fmt.Errorf("%w: %s is called %s", errRenamedMeanwhile, recorded[oid], name)
		}
	}
	return nil
}

// applyGlobals is one attempt of ApplyGlobals.
func applyGlobals(ctx context.Context, conn globals.Conn, want globals.State, before *AppliedGlobals, known globals.Known, spared []string) (AppliedGlobals, globals.Outcome, error) {
	var now AppliedGlobals
	var recorded map[uint32]string
	created := known.PutAside
	news, taken, err := dueTopics(ctx, conn, want)
	if err != nil {
		return now, globals.Outcome{}, err
	}
	if known.Topics = taken; len(taken) > 0 { // their privileges may name any role
		known.Changed = nil
	}
	err = conn.QueryRow(ctx, `SELECT coalesce(g.mark, 0), (SELECT jsonb_object_agg(key, value) FROM jsonb_each_text(quorate.recorded_roles()) WHERE $1::text[] IS NULL OR value = ANY ($1)),
		g.event_triggers, `+present+" FROM quorate.globals g", known.Changed).
		Scan(&now.Mark, &recorded, &known.EventTriggers, &now.Roles, &now.EventTriggers)
	if err != nil {
		return now, globals.Outcome{}, fmt.Errorf("read which roles are replicated: %w", err)
	}
	for oid, name := range recorded {
		known.Roles = append(known.Roles, name)
		if is := now.Roles[oid]; is != "" && is != name {
			known.Roles = append(known.Roles, is)
			known.Renamed = append(known.Renamed, globals.Change{From: is, To: name})
		}
	}
	if led := slices.Index(known.EventTriggers, ""); led >= 0 { // see quorate.announce_globals
		known.EventTriggers = append(slices.Delete(known.EventTriggers, led, led+1), now.EventTriggers...)
		known.Roles = slices.AppendSeq(known.Roles, maps.Values(now.Roles))
	}
	if before != nil && created { // the server's own roles are in every earlier result
		for oid, name := range now.Roles {
			switch {
			case before.Roles[oid] != "" || recorded[oid] != "":
			case slices.Contains(spared, name):
				known.Roles = slices.DeleteFunc(known.Roles, func(role string) bool { return role == name })
				delete(now.Roles, oid) // as if it were created during this call
			default:
				known.Roles = append(known.Roles, name)
			}
		}
	}
	if before != nil && before.Mark == now.Mark {
		known.Before, known.Failed = &before.State, before.Failed
		for _, name := range now.EventTriggers {
			if created && !slices.Contains(before.EventTriggers, name) {
				known.EventTriggers = append(known.EventTriggers, name)
			}
		}
	}
	if want.Only != nil {
		earlier, err := earlierGlobals(ctx, conn, known.Before, recorded)
		if err != nil {
			return now, globals.Outcome{}, err
		}
		want = earlier.With(want)
	}
	var given []givenHere
	if created && !want.WithoutRoles {
		if err := conn.QueryRow(ctx, "SELECT coalesce(jsonb_agg(g), '[]') FROM quorate.given_here() g").Scan(&given); err != nil {
			return now, globals.Outcome{}, fmt.Errorf("look for what was reassigned here: %w", err)
		}
	}
	outcome, err := globals.Apply(ctx, conn, want, known)
	if err != nil {
		return now, outcome, err
	}
	if err := keepTopics(ctx, conn, news, taken, outcome); err != nil {
		return now, outcome, err
	}
	if err := giveBack(ctx, conn, given, &outcome); err != nil { // Apply has made the roles again that were dropped since
		return now, outcome, err
	}
	if _, err := conn.Exec(ctx, "SELECT quorate.remember_roles($1)", known.Changed); err != nil {
		return now, outcome, fmt.Errorf("record the former names of roles: %w", err)
	}
	applied := want
	want.Renamed, want.Dropped, want.Reassigned, want.Indexes = nil, nil, nil, nil // must not be repeated
	want.Provisional = false                                                       // the last State of a transaction is complete
	// What could not be dropped stays recorded, so that it is retried.
	atFirst := now
	now, err = keepGlobals(ctx, conn, want, known)
	if err == nil && created && !want.WithoutRoles {
		err = requireNames(ctx, conn, recorded, atFirst.Roles, applied)
	}
	// What a session has created meanwhile must not pass for something that the server always had.
	roles, triggers := want.Names()
	maps.DeleteFunc(now.Roles, func(oid uint32, name string) bool { return atFirst.Roles[oid] == "" && !slices.Contains(roles, name) })
	now.EventTriggers = slices.DeleteFunc(now.EventTriggers, func(name string) bool {
		return !slices.Contains(atFirst.EventTriggers, name) && !slices.Contains(triggers, name)
	})
	if known.Changed != nil && err == nil {
		for oid, name := range before.Roles {
			if !slices.Contains(known.Changed, name) {
				now.Roles[oid] = name
			}
		}
	}
	for _, p := range outcome.Problems {
		now.Failed = append(now.Failed, p.What)
	}
	return now, outcome, err
}

// onlyChanged returns the roles of a partial State if the server is known to have all others as the leader
// has them, and otherwise nil.
func onlyChanged(ctx context.Context, conn globals.Conn, want globals.State, before *AppliedGlobals) ([]string, error) {
	if want.Only == nil || before == nil || len(before.Failed) > 0 || !before.State.SameDatabases(want) {
		return nil, nil
	}
	var untouched bool
	err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.globals g WHERE g.mark = $1 AND g.mark = quorate.globals_mark())", before.Mark).Scan(&untouched)
	if err != nil {
		return nil, fmt.Errorf("look whether roles or settings have changed: %w", err)
	}
	if !untouched {
		return nil, nil
	}
	return want.Only, nil
}

// earlierGlobals returns the State that a partial one changes. If the State that was applied last is not known,
// the server's replicated roles stand in for it until the next whole one.
func earlierGlobals(ctx context.Context, conn globals.Conn, last *globals.State, recorded map[uint32]string) (globals.State, error) {
	if last != nil {
		return *last, nil
	}
	content, err := globals.Export(ctx, conn)
	if err != nil {
		return globals.State{}, err
	}
	here, err := globals.Decode(content)
	if err != nil || here.Server == nil {
		return here, err
	}
	return here.Among(slices.AppendSeq(slices.Clone(here.Server.Predefined), maps.Values(recorded))), nil
}

// givenHere is a row of quorate.given_here.
type givenHere struct {
	Role     string   `json:"role"`
	Commands []string `json:"commands"`
}

// giveBack returns the objects to their former owners, and adds that to the outcome.
func giveBack(ctx context.Context, conn globals.Conn, given []givenHere, outcome *globals.Outcome) error {
	for _, g := range given {
		var reason *string
		if err := conn.QueryRow(ctx, "SELECT quorate.give_back($1)", g.Commands).Scan(&reason); err != nil {
			return fmt.Errorf("give back what role %s owned: %w", g.Role, err)
		}
		outcome.Stray = append(outcome.Stray, "what role "+g.Role+" owned")
		if reason != nil {
			outcome.Problems = append(outcome.Problems, globals.Problem{What: "give back what role " + g.Role + " owned", Why: *reason})
		}
	}
	return nil
}

// present selects the event triggers of this database, and the roles of this server: all, or those that $1 names.
const present = `(SELECT coalesce(jsonb_object_agg(a.oid, a.rolname), '{}') FROM pg_catalog.pg_authid a WHERE a.oid >= 16384 AND ($1::text[] IS NULL OR a.rolname = ANY ($1))),
	ARRAY(SELECT e.evtname::text FROM pg_catalog.pg_event_trigger e WHERE e.evtname !~ '^[!~]quorate')`
