package snapshot

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/snapshot/snapshotpb"
)

// A dump has the commands that create a schema, and some states are the result of a history that these commands do
// not repeat: a child was changed without its parent, or something was dropped that another object had depended on. Such
// a state decides what later commands and rows do. So the manifest lists the properties that a restore may get
// wrong, and the load sets those that differ.

// undumpedKind is one such property.
type undumpedKind struct {
	name string
	// list selects, at the source, a relation's OID, the name of a part of it, and the value. It reads only catalogs, because
	// functions do not answer for the snapshot.
	list string
	// set gives the rows of want (relation, name, value) their values. It is an UPDATE, or it selects commands to run.
	set string
}

// inheritedColumns selects a property of the columns in hierarchies. To keep the list short, it has only the columns with
// a name under which some child differs from its parent.
func inheritedColumns(property string) string {
	return fmt.Sprintf(`SELECT a.attrelid, a.attname, a.%[1]s::text
		  FROM pg_attribute a JOIN pg_class t ON t.oid = a.attrelid AND t.relkind IN ('r', 'p', 'f')
		 WHERE a.attrelid IN (SELECT inhrelid FROM pg_inherits UNION SELECT inhparent FROM pg_inherits) AND a.attnum > 0 AND a.attname IN (
		       SELECT c.attname FROM pg_inherits i JOIN pg_attribute p ON p.attrelid = i.inhparent
		         JOIN pg_attribute c ON c.attrelid = i.inhrelid AND c.attname = p.attname
		        WHERE p.attnum > 0 AND NOT p.attisdropped AND c.%[1]s <> p.%[1]s)`, property)
}

// setColumn and setConstraint write a property into its catalog.
func setColumn(property, typ string) string {
	return fmt.Sprintf(`UPDATE pg_attribute SET %s = value::%s FROM want WHERE attrelid = relation AND attname = name AND %[1]s <> value::%[2]s`, property, typ)
}

func setConstraint(property string) string {
	return fmt.Sprintf(`UPDATE pg_constraint SET %s = value::bool FROM want WHERE conrelid = relation AND conname = name AND %[1]s <> value::bool`, property)
}

// inheritedConstraints selects a property of the constraints that are inherited from one which is NOT VALID somewhere.
func inheritedConstraints(property string) string {
	return fmt.Sprintf(`SELECT conrelid, conname, %s::text FROM pg_constraint
		 WHERE contype IN ('c', 'n') AND coninhcount > 0 AND conname IN (SELECT conname FROM pg_constraint WHERE NOT convalidated)`, property)
}

// From version 18 on NOT NULL is a constraint, which a child cannot drop.
var notNull = undumpedKind{"not null", inheritedColumns("attnotnull"),
	setColumn("attnotnull", "bool") + " AND current_setting('server_version_num')::int < 180000"}

var undumpedKinds = []undumpedKind{
	notNull,
	// A dump takes the default from a child that has none, but not from the children of that child.
	{"has default", inheritedColumns("atthasdef"),
		`SELECT format('ALTER TABLE ONLY %s ALTER %I DROP DEFAULT', relation::regclass, name)
		   FROM want JOIN pg_attribute ON attrelid = relation AND attname = name WHERE atthasdef AND NOT value::bool AND attgenerated = ''`},
	// From version 17 on a child can get another expression for a column that it only inherits, and a dump lists no such column.
	{"generation expression",
		`SELECT a.attrelid, a.attname, pg_get_expr(d.adbin, d.adrelid)
		   FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum JOIN pg_class t ON t.oid = d.adrelid
		  WHERE a.attgenerated <> '' AND NOT a.attislocal AND NOT t.relispartition AND current_setting('server_version_num')::int >= 170000`,
		`SELECT format('ALTER TABLE ONLY %s ALTER %I SET EXPRESSION AS (%s)', relation::regclass, name, value)
		   FROM want JOIN pg_attribute ON attrelid = relation AND attname = name JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
		  WHERE pg_get_expr(adbin, adrelid) <> value`},
	{"compression", inheritedColumns("attcompression"), setColumn("attcompression", `"char"`)},
	{"storage", inheritedColumns("attstorage"), // the command also creates a TOAST table
		`SELECT format('ALTER TABLE ONLY %s ALTER %I SET STORAGE %s', relation::regclass, name,
		               CASE value WHEN 'p' THEN 'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN' ELSE 'EXTENDED' END)
		   FROM want JOIN pg_attribute ON attrelid = relation AND attname = name WHERE attstorage::text <> value`},
	{"validated constraint", inheritedConstraints("convalidated"), setConstraint("convalidated")},
	{"local constraint", inheritedConstraints("conislocal"), setConstraint("conislocal")},
	{"comment on constraint",
		`SELECT c.conrelid, c.conname, d.description FROM pg_constraint c JOIN pg_description d ON d.classoid = c.tableoid AND d.objoid = c.oid
		  WHERE c.coninhcount > 0`,
		`SELECT format('COMMENT ON CONSTRAINT %I ON %s IS %L', name, relation::regclass, value)
		   FROM want JOIN pg_constraint ON conrelid = relation AND conname = name`},
	{"comment on trigger",
		`SELECT t.tgrelid, t.tgname, d.description FROM pg_trigger t JOIN pg_description d ON d.classoid = t.tableoid AND d.objoid = t.oid
		  WHERE t.tgparentid <> 0 AND NOT t.tgisinternal`,
		`SELECT format('COMMENT ON TRIGGER %I ON %s IS %L', name, relation::regclass, value)
		   FROM want JOIN pg_trigger ON tgrelid = relation AND tgname = name`},
	{"enabled trigger",
		`SELECT tgrelid, tgname, tgenabled::text FROM pg_trigger
		  WHERE NOT tgisinternal AND tgname IN (SELECT tgname FROM pg_trigger WHERE tgenabled <> 'O' AND NOT tgisinternal) AND tgparentid <> 0`,
		`UPDATE pg_trigger SET tgenabled = value::"char" FROM want WHERE tgrelid = relation AND tgname = name AND tgenabled::text <> value`},
	// A partitioned index does not become valid when the last partition without an index goes.
	{"invalid partitioned index",
		`SELECT i.indexrelid, '', '' FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid WHERE c.relkind = 'I' AND NOT i.indisvalid`,
		`UPDATE pg_index SET indisvalid = false FROM want WHERE indexrelid = relation AND indisvalid`},
	// The index may have been dropped.
	{"replica identity by index",
		`SELECT c.oid, '', '' FROM pg_class c WHERE c.relreplident = 'i'`,
		`UPDATE pg_class c SET relreplident = 'i' FROM want WHERE c.oid = relation AND c.relreplident <> 'i'`},
}

// undumped lists these properties.
func (s *survey) undumped(ctx context.Context) error {
	for _, kind := range undumpedKinds {
		rows, _ := s.conn.Query(ctx, `SELECT n.nspname::text, r.relname::text, p.name::text, p.value FROM (`+kind.list+`) p (relation, name, value)
			JOIN pg_class r ON r.oid = p.relation JOIN pg_namespace n ON n.oid = r.relnamespace WHERE `+userSchema)
		found, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.Property, error) {
			p := &snapshotpb.Property{Kind: kind.name, Relation: &snapshotpb.Name{}}
			return p, row.Scan(&p.Relation.Schema, &p.Relation.Name, &p.Name, &p.Value)
		})
		if err != nil {
			return fmt.Errorf("list what a dump leaves out (%s): %w", kind.name, err)
		}
		s.m.Undumped = append(s.m.Undumped, found...)
	}
	return s.informationSchema(ctx)
}

// setUndumped must run before the rows are loaded, which may depend on these properties. It passes over the kinds of a newer source.
func (l *loader) setUndumped(ctx context.Context, conn *pgx.Conn) error {
	for _, kind := range undumpedKinds {
		if err := kind.apply(ctx, conn, l.m.Undumped, (*snapshotpb.Property).GetValue); err != nil {
			return err
		}
	}
	return l.setInformationSchema(ctx, conn)
}

// execDespiteNotNull runs a statement that may give a table a parent. PostgreSQL refuses that while the table lacks the
// parent's NOT NULL, although a child may drop it later. So the columns in question get NOT NULL for that moment.
func (l *loader) execDespiteNotNull(ctx context.Context, conn *pgx.Conn, statement string) error {
	_, err := conn.PgConn().Exec(ctx, statement).ReadAll()
	if refused, ok := errors.AsType[*pgconn.PgError](err); !ok || refused.Code != "42804" { // datatype_mismatch
		return err
	}
	if err := notNull.apply(ctx, conn, l.m.Undumped, func(*snapshotpb.Property) string { return "true" }); err != nil {
		return err
	}
	if _, err := conn.PgConn().Exec(ctx, statement).ReadAll(); err != nil {
		return err
	}
	return notNull.apply(ctx, conn, l.m.Undumped, (*snapshotpb.Property).GetValue)
}

// apply sets the properties of this kind, in those relations that exist.
func (k undumpedKind) apply(ctx context.Context, conn *pgx.Conn, all []*snapshotpb.Property, value func(*snapshotpb.Property) string) error {
	var relations, names, values []string
	for _, p := range all {
		if p.Kind == k.name {
			relations, names, values = append(relations, quoted(p.Relation)), append(names, p.Name), append(values, value(p))
		}
	}
	if len(relations) == 0 {
		return nil
	}
	rows, _ := conn.Query(ctx, `WITH want (relation, name, value) AS (
		SELECT to_regclass(r)::oid, n::name, v FROM unnest($1::text[], $2::text[], $3::text[]) w (r, n, v)) `+k.set, relations, names, values)
	commands, err := pgx.CollectRows(rows, pgx.RowTo[string])
	for i := 0; err == nil && i < len(commands); i++ {
		_, err = conn.Exec(ctx, commands[i])
	}
	if err != nil {
		return fmt.Errorf("set what a dump leaves out (%s): %w", k.name, err)
	}
	return nil
}
