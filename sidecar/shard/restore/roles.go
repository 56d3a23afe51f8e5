package restore

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/globals"
	"quorate/sidecar/shard/shardlog"
)

const stepRoles = "roles"

// roleKeeper applies the log's roles and settings. Unless it carries them, the server's roles keep
// their attributes, passwords and memberships, and what they own outside the database.
type roleKeeper struct {
	carry   bool
	further bool // the database is not the one that has sent the States which apply gets
	ofImage globals.State
}

// keptRoles is the last State of the log, as the journal has it.
type keptRoles struct {
	State   globals.State
	Notes   []string
	Renames []string // notes about all roles that were renamed in the cluster, but not here
	// OwnNotes are about the last State of a further database itself.
	OwnNotes []string `json:",omitempty"`
}

func (k *roleKeeper) recall(ctx context.Context, conn *pgx.Conn) (keptRoles, error) {
	kept := keptRoles{State: k.ofImage}
	err := recall(ctx, conn, stepRoles, &kept)
	return kept, err
}

// prepare creates the missing roles before replay begins. Unless roles are carried, the image has only
// brought those that its objects name, and any entry may name another, as the owner of a large object does.
func (k *roleKeeper) prepare(ctx context.Context, conn *pgx.Conn) error {
	if k.carry {
		return nil
	}
	kept, err := k.recall(ctx, conn)
	if err != nil {
		return err
	}
	return createRoles(ctx, conn, kept.State)
}

// apply is the handler of the first database's States.
func (k *roleKeeper) apply(ctx context.Context, conn *pgx.Conn, content []byte) error {
	want, err := globals.Decode(content)
	if err != nil {
		return err
	}
	earlier, err := k.recall(ctx, conn)
	if err != nil {
		return err
	}
	if want.Only != nil {
		want = earlier.State.With(want)
	}
	if k.further {
		want.RolesOnly, want.Reassigned, want.Indexes, want.EventTriggers = true, nil, nil, nil
	}
	kept := keptRoles{Renames: earlier.Renames, OwnNotes: earlier.OwnNotes}
	var outcome globals.Outcome
	apply := func() (err error) {
		_, outcome, err = catalog.ApplyGlobals(ctx, conn, want, nil, false)
		return err
	}
	if k.carry && !want.WithoutRoles {
		if err = freeNames(ctx, conn, earlier.State, want.Renamed); err == nil {
			err = apply()
		}
	} else {
		want.WithoutRoles, want.DatabaseOnly = true, !k.carry
		for i := range want.Roles {
			want.Roles[i].Verifier = ""
		}
		if want.Server != nil {
			want.Server.Topics = nil // one is a verifier too
		}
		// Here a renamed role keeps its name, so what it owns goes to a role with the new one.
		want.Reassigned = slices.Concat(want.Renamed, want.Reassigned)
		for _, c := range want.Renamed {
			kept.Renames = append(kept.Renames, fmt.Sprintf("role %q was renamed to %q after the image, but earlier grants and policies here still name %[1]q: for exact ones, restore with --roles", c.From, c.To))
		}
		if err = createRoles(ctx, conn, want); err == nil {
			err = withinDatabase(ctx, conn, apply)
		}
	}
	if err != nil {
		return err
	}
	kept.State = want
	kept.State.Renamed, kept.State.Dropped, kept.State.Reassigned, kept.State.Indexes = nil, nil, nil, nil
	for _, p := range outcome.Problems {
		kept.Notes = append(kept.Notes, p.String())
	}
	return remember(ctx, conn, stepRoles, kept)
}

// freeNames drops roles of the server that have a name which a role of the cluster is about to get.
// A server that was a region's has them from later on. The role could not be renamed otherwise, and
// what it owns and was granted would stay with the old name.
func freeNames(ctx context.Context, conn *pgx.Conn, before globals.State, renamed []globals.Change) error {
	ours, _ := before.Names()
	for _, c := range renamed {
		if !slices.Contains(ours, c.From) || slices.Contains(ours, c.To) {
			continue
		}
		_, err := execEach(ctx, conn, "SELECT format('DROP ROLE %I', rolname) FROM pg_roles WHERE rolname = $2 AND EXISTS (SELECT FROM pg_roles WHERE rolname = $1)", c.From, c.To)
		if err != nil {
			return fmt.Errorf("role %q is renamed to %q, which this server has already: %w", c.From, c.To, err)
		}
	}
	return nil
}

// createRoles creates the roles of a State that are missing, because later commands may name them.
func createRoles(ctx context.Context, conn *pgx.Conn, s globals.State) error {
	names, _ := s.Names()
	for _, c := range s.Reassigned {
		names = append(names, c.From, c.To)
	}
	_, err := execEach(ctx, conn, `SELECT DISTINCT format('CREATE ROLE %I NOLOGIN', name) FROM unnest($1::text[]) name
		WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = name) AND NOT starts_with(name, 'pg_')`, names)
	return err
}

// execEach runs the statements that a query returns, and returns how many there were.
func execEach(ctx context.Context, conn *pgx.Conn, query string, args ...any) (int, error) {
	rows, _ := conn.Query(ctx, query, args...)
	statements, err := pgx.CollectRows(rows, pgx.RowTo[string])
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return 0, fmt.Errorf("%s: %w", sql, err)
		}
	}
	return len(statements), err
}

// withinDatabase keeps REASSIGN OWNED and DROP OWNED in f away from the server's other databases,
// tablespaces and memberships. These commands find them in pg_shdepend, where they are hidden for
// that part of the transaction.
func withinDatabase(ctx context.Context, conn *pgx.Conn, f func() error) error {
	const hidden = "4294967295"
	_, err := conn.Exec(ctx, `UPDATE pg_catalog.pg_shdepend SET dbid = `+hidden+` WHERE dbid = 0
		AND (classid, objid) <> ('pg_catalog.pg_database'::regclass, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))`)
	if err == nil {
		err = f()
	}
	if err == nil {
		_, err = conn.Exec(ctx, "UPDATE pg_catalog.pg_shdepend SET dbid = 0 WHERE dbid = "+hidden)
	}
	return err
}

// around returns the handler of schema changes. Where roles are not carried, the role of a command
// has the memberships that it had in the cluster for the time of that command: it may have
// changed a table as a member of its owner.
func (k *roleKeeper) around(ddl shardlog.ReplayHandler) shardlog.ReplayHandler {
	if k.carry {
		return ddl
	}
	return func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		d, err := catalog.DecodeDDL(content)
		if err != nil {
			return err
		}
		kept, err := k.recall(ctx, conn)
		if err != nil {
			return err
		}
		lent, err := lend(ctx, conn, membershipsOf(d.Role, kept.State.Memberships))
		if err != nil {
			return err
		}
		if d.Tag == "DROP OWNED" || d.Tag == "REASSIGN OWNED" {
			err = withinDatabase(ctx, conn, func() error { return ddl(ctx, conn, content) })
		} else {
			err = ddl(ctx, conn, content)
		}
		for _, m := range lent {
			if err == nil {
				_, err = conn.Exec(ctx, "REVOKE "+pgx.Identifier{m.Role}.Sanitize()+" FROM "+pgx.Identifier{m.Member}.Sanitize())
			}
		}
		return err
	}
}

// membershipsOf returns the memberships through which a role has the rights of others.
func membershipsOf(role string, all []globals.Membership) (found []globals.Membership) {
	for members := []string{role}; len(members) > 0; members = members[1:] {
		for _, m := range all {
			if m.Member == members[0] && !slices.ContainsFunc(found, func(f globals.Membership) bool { return f.Role == m.Role }) {
				found, members = append(found, m), append(members, m.Role)
			}
		}
	}
	return found
}

// lend grants those memberships that the server lacks and allows, and returns them.
func lend(ctx context.Context, conn *pgx.Conn, memberships []globals.Membership) (lent []globals.Membership, _ error) {
	for _, m := range memberships {
		n, err := execEach(ctx, conn, `SELECT format('GRANT %I TO %I', r.rolname, m.rolname) FROM pg_roles r, pg_roles m WHERE r.rolname = $1 AND m.rolname = $2
			AND NOT pg_has_role(m.oid, r.oid, 'MEMBER') AND (r.rolsuper OR NOT pg_has_role(r.oid, m.oid, 'MEMBER'))`, m.Role, m.Member)
		if err != nil {
			return nil, err
		}
		if n > 0 {
			lent = append(lent, m)
		}
	}
	return lent, nil
}
