package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/snapshot/snapshotpb"
)

// No dump has information_schema, so a copy would have PostgreSQL's default privileges there. One property of the
// manifest lists the source's, and the load writes those that differ.
const informationSchemaKind = "privileges in information_schema"

// builtInPrivileges defines the query result held, with the privileges on that schema and on all that initdb has put into it.
// A grant has null for the first superuser, whose name may differ between servers, and an empty name for PUBLIC.
// The owner's own privileges differ by version, and are left out.
const builtInPrivileges = `objects (class, object, part, name, owner, acl) AS (
		SELECT o.* FROM pg_namespace n, LATERAL (
			SELECT n.tableoid, n.oid, 0, 'schema', n.nspowner, coalesce(n.nspacl, acldefault('n', n.nspowner))
			UNION ALL SELECT c.tableoid, c.oid, 0, 'relation ' || c.relname, c.relowner, coalesce(c.relacl, acldefault('r', c.relowner))
			  FROM pg_class c WHERE c.relnamespace = n.oid AND c.oid < 16384
			UNION ALL SELECT c.tableoid, c.oid, a.attnum, format('column %s.%s', c.relname, a.attname), c.relowner, a.attacl
			  FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid WHERE c.relnamespace = n.oid AND c.oid < 16384 AND a.attnum > 0
			UNION ALL SELECT p.tableoid, p.oid, 0, 'function ' || p.proname, p.proowner, coalesce(p.proacl, acldefault('f', p.proowner))
			  FROM pg_proc p WHERE p.pronamespace = n.oid AND p.oid < 16384
			UNION ALL SELECT t.tableoid, t.oid, 0, 'domain ' || t.typname, t.typowner, coalesce(t.typacl, acldefault('T', t.typowner))
			  FROM pg_type t WHERE t.typnamespace = n.oid AND t.oid < 16384 AND t.typtype = 'd') o
		 WHERE n.nspname = 'information_schema'),
	held AS (
		SELECT o.*, (SELECT coalesce(jsonb_agg(g ORDER BY g::text COLLATE "C"), '[]') FROM aclexplode(nullif(o.acl, '{}')) x
		               LEFT JOIN pg_roles e ON e.oid = x.grantee LEFT JOIN pg_roles r ON r.oid = x.grantor AND r.oid <> 10,
		                    jsonb_build_object('grantee', coalesce(e.rolname, ''), 'grantor', r.rolname, 'privilege', x.privilege_type, 'option', x.is_grantable) g
		              WHERE x.grantee <> 10) AS grants
		  FROM objects o)`

// informationSchema lists those privileges by the object's name. It leaves out the columns that have none.
func (s *survey) informationSchema(ctx context.Context) error {
	p := &snapshotpb.Property{Kind: informationSchemaKind}
	err := s.conn.QueryRow(ctx, `WITH `+builtInPrivileges+`
		SELECT coalesce(jsonb_object_agg(name, grants), '{}')::text FROM held WHERE part = 0 OR grants <> '[]'`).Scan(&p.Value)
	if err != nil {
		return fmt.Errorf("list the %s: %w", informationSchemaKind, err)
	}
	s.m.Undumped = append(s.m.Undumped, p)
	return nil
}

// writePrivileges writes the catalogs, because GRANT would have to run as each grantor, and in the order of the source's history.
// It passes over what only one of the two versions of PostgreSQL has. The database is new, so no object depends on a role yet.
const writePrivileges = `WITH ` + builtInPrivileges + `,
	due AS (
		SELECT h.class, h.object, h.part, h.owner, ARRAY(
			SELECT i FROM unnest(h.acl) i WHERE (SELECT bool_and(x.grantee = 10) FROM aclexplode(ARRAY[i]) x)) || ARRAY(
			SELECT format('%s=%s/%s', quote_ident(nullif(g.grantee, '')),
			              string_agg(substring(makeaclitem(0, 10, g.privilege, g.option)::text FROM '^=([^/]*)'), ''),
			              quote_ident(coalesce(g.grantor, pg_get_userbyid(10))))::aclitem
			  FROM jsonb_to_recordset(w.value) g (grantee text, grantor text, privilege text, option boolean)
			 WHERE g.privilege <> 'MAINTAIN' OR current_setting('server_version_num')::int >= 170000
			 GROUP BY g.grantee, g.grantor) AS acl
		  FROM held h JOIN jsonb_each($1::text::jsonb) w ON w.key = h.name WHERE w.value <> h.grants),
	schemas AS (UPDATE pg_namespace o SET nspacl = d.acl FROM due d WHERE (d.class, d.object) = (o.tableoid, o.oid)),
	relations AS (UPDATE pg_class o SET relacl = d.acl FROM due d WHERE (d.class, d.object, d.part) = (o.tableoid, o.oid, 0)),
	columns AS (UPDATE pg_attribute a SET attacl = nullif(d.acl, '{}') FROM due d WHERE (d.class, d.object, d.part) = ('pg_class'::regclass, a.attrelid, a.attnum)),
	functions AS (UPDATE pg_proc o SET proacl = d.acl FROM due d WHERE (d.class, d.object) = (o.tableoid, o.oid)),
	domains AS (UPDATE pg_type o SET typacl = d.acl FROM due d WHERE (d.class, d.object) = (o.tableoid, o.oid))
	INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
	SELECT DISTINCT b.oid, d.class, d.object, d.part, 'pg_authid'::regclass, role, 'a'::"char"
	  FROM pg_database b, due d, aclexplode(nullif(d.acl, '{}')) x, unnest(ARRAY[x.grantee, x.grantor]) role
	 WHERE b.datname = current_database() AND role >= 16384`

// setInformationSchema gives the copy those privileges. The images of earlier versions list none.
func (l *loader) setInformationSchema(ctx context.Context, conn *pgx.Conn) error {
	for _, p := range l.m.Undumped {
		if p.Kind != informationSchemaKind {
			continue
		}
		if _, err := conn.Exec(ctx, writePrivileges, p.Value); err != nil {
			return fmt.Errorf("set the %s: %w", informationSchemaKind, err)
		}
	}
	return nil
}
