package globals

import (
	"fmt"

	"quorate/replication/ownname"
)

// asidePrefix begins the names of dropped roles that this server still has: another role has taken
// over the name, or they own something in another database. quorate.globals_state leaves them out.
const asidePrefix = "quorate_dropped_"

// putAside takes all rights from the roles that could not be dropped, because the log decides who logs in.
// Such a role also loses its name, so that this region does not send it when it leads, and a new role
// of that name inherits nothing. A role with objects in the replicated database keeps its name, by which
// the log may yet refer to it.
func (a *application) putAside(have, want State, known Known) error {
	p := planner{have: have, want: want, known: known, mine: index(have.Roles), theirs: index(want.Roles)}
	for _, r := range have.Roles {
		if !p.leaves(r.Name) {
			continue
		}
		for _, s := range p.disabling(r) {
			if _, err := a.run(s); err != nil {
				return err
			}
		}
		if !ownname.IsDroppedRole(r.Name) {
			if err := a.renameAside(r.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// disabling returns the steps that take a role's password, attributes and memberships.
func (p *planner) disabling(r Role) (steps []step) {
	if r.Login || r.Verifier != "" || r.Superuser || r.CreateRole || r.CreateDB || r.Replication || r.BypassRLS {
		steps = append(steps, step{"disable role " + r.Name, []statement{{sql: "ALTER ROLE " + quote(r.Name) +
			" NOLOGIN NOSUPERUSER NOCREATEROLE NOCREATEDB NOREPLICATION NOBYPASSRLS PASSWORD NULL"}}})
	}
	for i := range p.have.Memberships {
		if m := &p.have.Memberships[i]; m.Member == r.Name || m.Role == r.Name {
			steps = append(steps, step{"revoke " + m.Role + " from " + m.Member,
				[]statement{{sql: "REVOKE " + quote(m.Role) + " FROM " + quote(m.Member) + p.grantedBy(m) + " CASCADE"}}})
		}
	}
	return steps
}

// renameAside gives a role its name with asidePrefix, unless it has objects in a replicated database.
func (a *application) renameAside(role string) error {
	var oid uint32
	var used bool
	err := a.conn.QueryRow(a.ctx, `SELECT r.oid, EXISTS (SELECT FROM pg_catalog.pg_shdepend s JOIN pg_catalog.pg_database d ON d.oid = s.dbid
		WHERE (d.datname = pg_catalog.current_database() OR d.oid IN (`+FurtherOIDs+`))
		  AND s.refclassid = 'pg_catalog.pg_authid'::pg_catalog.regclass AND s.refobjid = r.oid)
		FROM pg_catalog.pg_roles r WHERE r.rolname = $1`, role).Scan(&oid, &used)
	if err != nil {
		return fmt.Errorf("look for the objects of role %s: %w", role, err)
	}
	if used {
		return nil
	}
	name, comment := fmt.Sprint(asidePrefix, oid), "Was role "+role+", which the cluster has dropped."
	renamed, err := a.run(step{"put role " + role + " aside", []statement{
		{"DELETE FROM pg_catalog.pg_db_role_setting WHERE setrole = $1", []any{oid}},
		{sql: "COMMENT ON ROLE " + quote(role) + " IS " + literal(&comment)},
		{sql: "ALTER ROLE " + quote(role) + " RENAME TO " + quote(name)},
	}})
	if renamed { // what is retried, and reported, has the new name
		was, is := dropping(role).name, dropping(name).name
		a.failed[is], a.done[was] = a.failed[was], true
		delete(a.failed, was)
	}
	return err
}
