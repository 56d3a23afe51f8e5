package walsend

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/sqltext"
)

// outputSetting is a setting that changes how values of some built-in types are written.
type outputSetting struct {
	name    string
	types   []string
	asInLog func(value string) bool // the text is that of sqltext.TextFormSettings
}

func oneOf(values ...string) func(string) bool {
	return func(value string) bool { return slices.Contains(values, value) }
}

var outputSettings = []outputSetting{
	{"DateStyle", []string{"date", "timestamp", "timestamptz"}, func(value string) bool { return strings.HasPrefix(value, "ISO") }},
	{"TimeZone", []string{"timestamptz"}, oneOf("UTC", "Etc/UTC", "GMT", "Etc/GMT")},
	{"IntervalStyle", []string{"interval"}, oneOf("postgres")},
	{"bytea_output", []string{"bytea"}, oneOf("hex")},
	{"lc_monetary", []string{"money"}, oneOf("C", "POSIX")},
	{"extra_float_digits", []string{"float4", "float8", "point", "lseg", "line", "box", "path", "polygon", "circle"}, func(value string) bool {
		digits, err := strconv.Atoi(value)
		return err == nil && digits > 0
	}},
}

// OutputSettings names the settings of the consumer's session that belong in Config.Settings.
func OutputSettings() (names []string) {
	for _, s := range outputSettings {
		names = append(names, s.name)
	}
	return names
}

// converter has the server write values as the consumer's session would, where its settings differ from the log's.
//
// It casts to built-in types only. The input of any other type can run its owner's code, such as the check of a
// domain, and the session is a superuser's.
type converter struct {
	server        *server
	names, values []string          // of the session's settings
	affected      map[string]string // by the name of a built-in type, a setting that changes its text
	casts         map[uint32]string // by the OID of a column's type: see castOf
}

func newConverter(s *server, settings map[string]string) *converter {
	c := &converter{server: s, affected: make(map[string]string), casts: make(map[uint32]string)}
	for _, setting := range outputSettings {
		value, given := settings[setting.name]
		if given { // also one that makes no difference by itself: other styles of dates name the zone
			c.names, c.values = append(c.names, setting.name), append(c.values, value)
		}
		for _, name := range setting.types {
			if given && !setting.asInLog(value) {
				c.affected[name] = setting.name
			}
		}
	}
	return c
}

// conversion says that the values at an index of a relation are written as those of a built-in type.
type conversion struct {
	index int
	cast  string
}

// plan returns the conversions for a description, whose types are the server's.
func (c *converter) plan(ctx context.Context, d *description, indexes []int) (conversions []conversion, err error) {
	if len(c.affected) == 0 {
		return nil, nil
	}
	for i, column := range d.columns {
		cast, known := c.casts[column.typ.oid]
		if !known {
			if cast, err = c.castOf(ctx, d.name, column); err != nil {
				return nil, err
			}
			c.casts[column.typ.oid] = cast
		}
		if cast != "" {
			conversions = append(conversions, conversion{indexes[i], cast})
		}
	}
	return conversions, nil
}

// castOf returns the built-in type whose text is that of a column; empty if no setting changes that text.
func (c *converter) castOf(ctx context.Context, table tableName, of column) (string, error) {
	var builtIn []string
	var cast string
	err := c.server.conn.QueryRow(ctx, `
		WITH RECURSIVE parts (oid, alike, arrays) AS ( -- alike: reached through domains and arrays only
		    SELECT $1::oid, true, 0
		    UNION
		    SELECT p.oid, w.alike AND p.alike, w.arrays + p.arrays FROM parts w JOIN pg_type t ON t.oid = w.oid, LATERAL (
		        SELECT t.typbasetype, true, 0 WHERE t.typtype = 'd' UNION ALL
		        SELECT t.typelem, true, 1 WHERE t.typsubscript = 'array_subscript_handler'::regproc UNION ALL
		        SELECT r.rngsubtype, false, 0 FROM pg_range r WHERE t.oid IN (r.rngtypid, r.rngmultitypid) UNION ALL
		        SELECT a.atttypid, false, 0 FROM pg_attribute a WHERE a.attrelid = t.typrelid AND a.attnum > 0 AND NOT a.attisdropped) p (oid, alike, arrays))
		SELECT coalesce(array_agg(t.typname::text), '{}'),
		       coalesce(min(format_type(t.oid, -1) || repeat('[]', p.arrays))
		           FILTER (WHERE p.alike AND p.arrays <= 1 AND t.typsubscript <> 'array_subscript_handler'::regproc), '')
		  FROM parts p JOIN pg_type t ON t.oid = p.oid WHERE t.oid < $2`, of.typ.oid, uint32(firstNonBuiltinOID)).Scan(&builtIn, &cast)
	if err != nil {
		return "", fmt.Errorf("look into the type of column %q of table %s: %w", of.name, table, err)
	}
	for _, name := range builtIn {
		setting := c.affected[name]
		if setting != "" && cast == "" {
			return "", errorf(codeNotSupported, "replication slots of the cluster cannot apply the session's %s within the type of column %q of table %s", setting, of.name, table).
				hint(fmt.Sprintf("Set %s to '%s' for the replication connection, or for its role.", setting, sqltext.TextFormSettings()[setting]))
		}
		if setting != "" {
			return cast, nil
		}
	}
	return "", nil
}

// convert replaces the values of the steps that will be sent. If it fails, it has replaced none.
func (c *converter) convert(ctx context.Context, steps []step) error {
	values := make(map[string][]*entry.Value)
	for i := range steps {
		s := &steps[i]
		if s.route == nil || s.filter() != nil && !s.oldPasses && !s.newPasses {
			continue
		}
		for _, one := range s.route.conversions {
			for _, row := range [][]entry.Value{s.change.Old, s.change.New} {
				if one.index < len(row) && row[one.index].Kind == entry.Text {
					values[one.cast] = append(values[one.cast], &row[one.index])
				}
			}
		}
	}
	written := make(map[string][][]byte, len(values))
	for cast := range values {
		var err error
		if written[cast], err = c.write(ctx, cast, values[cast]); err != nil {
			return err
		}
	}
	for cast, texts := range written {
		for i, text := range texts {
			values[cast][i].Data = text
		}
	}
	return nil
}

// write has the server read all values with the log's settings, and only then change these for the rest of the query.
func (c *converter) write(ctx context.Context, cast string, values []*entry.Value) ([][]byte, error) {
	texts := make([]string, len(values))
	for i, v := range values {
		texts[i] = string(v.Data)
	}
	rows, _ := c.server.conn.Query(ctx, `
		WITH given AS MATERIALIZED (SELECT u.n, u.text::`+cast+` AS value FROM unnest($1::text[]) WITH ORDINALITY u (text, n)),
		     changed AS MATERIALIZED (SELECT set_config(s.name, s.value, g.count > 0) FROM (SELECT count(*) FROM given) g, ROWS FROM (unnest($2::text[]), unnest($3::text[])) s (name, value))
		SELECT g.value FROM given g WHERE (SELECT count(*) FROM changed) > 0 ORDER BY g.n`, pgx.QueryResultFormats{pgx.TextFormatCode}, texts, c.names, c.values)
	written, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]byte, error) { return bytes.Clone(row.RawValues()[0]), nil })
	if refused, ok := errors.AsType[*pgconn.PgError](err); ok { // its text may quote a value
		return nil, errorf(refused.Code, "a value of type %s cannot be written with the session's settings: SQLSTATE %s", cast, refused.Code).
			hint("Start the stream with DateStyle ISO, TimeZone UTC, lc_monetary C, and the defaults of IntervalStyle, bytea_output and extra_float_digits.")
	}
	if err != nil {
		return nil, fmt.Errorf("write values of type %s with the session's settings: %w", cast, err)
	}
	return written, nil
}
