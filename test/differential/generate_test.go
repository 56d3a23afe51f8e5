package differential

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
)

// The names that statements are made of.
var (
	tables   = []string{"t1", "t1", "t1", "t2", "t2", `"Mixed Case"`, "t3"}
	columns  = []string{"a", "a", "b", "b", "c", `"select"`, "e"}
	roles    = []string{"dt_app", "dt_reader"}
	logins   = []string{"dt_login", `"dt Login 2"`}
	types    = []string{"int", "bigint", "text", "numeric(12,3)", "timestamptz", "timestamp", "date", "interval", "bytea", "uuid", "jsonb", "bool", "float8", "money", "text[]", "int4range", "inet", "mood", "positive", "varchar(20)", "pair", "token"}
	settings = []string{
		"DateStyle = 'SQL, DMY'", "DateStyle = 'German'", "DateStyle = 'ISO, MDY'", "IntervalStyle = 'sql_standard'", "IntervalStyle = 'iso_8601'", "TimeZone = 'Asia/Kolkata'", "TimeZone = 'America/New_York'",
		"bytea_output = 'escape'", "extra_float_digits = -3", "array_nulls = off", "standard_conforming_strings = off", "search_path = other, public", "search_path = public", "check_function_bodies = off",
		"synchronous_commit = remote_write", "session_replication_role = replica", "session_replication_role = origin", "default_toast_compression = pglz", "xmloption = document",
	}
)

// literals are values that PostgreSQL may take for a column, or not.
var literals = []string{
	"NULL", "0", "-7", "1", "42", "2147483647", "'x'", "''", "'NULL'", "'a\"b''c\\d'", "1.50", "'NaN'", "'infinity'", "'02/03/2025'", "'2025-01-31 23:59:59.999999+02'", "now()", "'1 mon -2 days 03:04:05'",
	`'\x00ff41'`, "gen_random_uuid()", "random()", `'{"a": [1, null, "é"]}'`, "true", "'{a,NULL,\"NULL\"}'", "'[1,5)'", "'10.0.0.0/8'", "'happy'", "'sad'", "9.99", "repeat('toast ', 2000)", "DEFAULT", "'(1,x)'",
}

func one[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

// pick draws which of the statements to make, and makes only that.
func pick(r *rand.Rand, of []func() string) string { return one(r, of)() }

// fill replaces each {a|b|c} in a text by one of the alternatives, the innermost first.
func fill(r *rand.Rand, text string) string {
	for alternatives.MatchString(text) {
		text = alternatives.ReplaceAllStringFunc(text, func(s string) string { return one(r, strings.Split(s[1:len(s)-1], "|")) })
	}
	return text
}

var alternatives = regexp.MustCompile(`\{[^{}]*\|[^{}]*\}`)

func qualified(r *rand.Rand) string {
	return one(r, []string{"", "", "", "", "other."}) + one(r, tables)
}

func column(r *rand.Rand) string { return one(r, columns) }
func value(r *rand.Rand) string  { return one(r, literals) }

// columnDefinition is what stands after ADD COLUMN.
func columnDefinition(r *rand.Rand) string {
	def := column(r) + " " + one(r, types)
	return def + one(r, []string{"", "", " NOT NULL DEFAULT " + value(r), " DEFAULT " + value(r), " UNIQUE", " CHECK (true)", " DEFAULT now()", " DEFAULT gen_random_uuid()"})
}

// definition makes a schema change.
func definition(r *rand.Rand) string {
	name, col := qualified(r), column(r)
	alter := "ALTER TABLE " + name + " "
	return pick(r, []func() string{
		func() string {
			return "CREATE TABLE " + name + " (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, " + columnDefinition(r) + ")"
		},
		func() string { return "CREATE TABLE IF NOT EXISTS " + name + " (id serial PRIMARY KEY, a int, b text)" },
		func() string {
			return "CREATE TABLE " + name + " AS SELECT g AS id, g::text AS b, random() AS c FROM generate_series(1, 20) g"
		},
		func() string { return "CREATE TABLE " + name + " (LIKE " + qualified(r) + " INCLUDING ALL)" },
		func() string { return "DROP TABLE " + name + one(r, []string{"", " CASCADE"}) },
		func() string { return alter + "ADD COLUMN " + columnDefinition(r) },
		func() string {
			return alter + "ADD COLUMN " + columnDefinition(r) + ", ADD COLUMN " + columnDefinition(r)
		},
		func() string { return alter + "DROP COLUMN " + col },
		func() string { return alter + "RENAME COLUMN " + col + " TO " + column(r) },
		func() string { return alter + "RENAME TO " + one(r, tables) },
		func() string { return alter + "SET SCHEMA " + one(r, []string{"public", "other"}) },
		func() string { return alter + "ALTER COLUMN " + col + " TYPE text USING " + col + "::text" },
		func() string { return alter + "ALTER COLUMN " + col + " TYPE " + one(r, types) },
		func() string { return alter + "ALTER COLUMN " + col + " SET DEFAULT " + value(r) },
		func() string { return alter + "ALTER COLUMN " + col + " SET NOT NULL" },
		func() string { return alter + "REPLICA IDENTITY FULL" },
		func() string { return alter + "ADD CHECK (" + col + " IS NOT NULL) NOT VALID" },
		func() string { return alter + "OWNER TO " + one(r, append([]string{"postgres"}, roles...)) },
		func() string { return "CREATE INDEX ON " + name + " (" + col + ")" },
		func() string { return "CREATE UNIQUE INDEX CONCURRENTLY ON " + name + " (" + col + ")" },
		func() string { return "CREATE INDEX ON " + name + " (shown(" + col + "::text))" },
		func() string { return "CREATE OR REPLACE VIEW v1 AS SELECT id FROM " + name },
		func() string { return "CREATE MATERIALIZED VIEW m1 AS SELECT count(*) AS n, now() AS at FROM " + name },
		func() string { return "REFRESH MATERIALIZED VIEW m1" },
		func() string { return "DROP MATERIALIZED VIEW m1" },
		func() string { return "COMMENT ON TABLE " + name + " IS 'it''s; a \"comment\"'" },
		func() string {
			return "CREATE OR REPLACE FUNCTION shown(t text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT upper(r) $$"
		},
		func() string {
			return "CREATE TRIGGER stamp BEFORE INSERT ON " + name + " FOR EACH ROW EXECUTE FUNCTION stamp()"
		},
		func() string { return "DROP TRIGGER stamp ON " + name },
		func() string {
			return "ALTER TYPE mood ADD VALUE IF NOT EXISTS 'm" + fmt.Sprint(1+r.IntN(5)) + "'"
		},
		func() string { return "CREATE TEMP TABLE scratch (a int)" },
		func() string { return "DROP TABLE IF EXISTS scratch" },
		func() string {
			return "DO $$ BEGIN EXECUTE 'CREATE TABLE other.t3 (id int PRIMARY KEY)'; INSERT INTO other.t3 VALUES (1); EXCEPTION WHEN OTHERS THEN NULL; END $$"
		},
	})
}

// global changes what belongs to the server or the database.
func global(r *rand.Rand) string {
	login, role := one(r, logins), one(r, roles)
	return pick(r, []func() string{
		func() string { return "CREATE ROLE " + login + " LOGIN PASSWORD 'secret'" },
		func() string { return "ALTER ROLE " + login + " SET search_path = other" },
		func() string { return "ALTER ROLE " + login + " NOLOGIN CONNECTION LIMIT 3" },
		func() string { return "DROP ROLE " + login },
		func() string { return "GRANT " + role + " TO " + login },
		func() string { return "REVOKE " + role + " FROM " + login },
		func() string { return "GRANT SELECT, UPDATE ON " + qualified(r) + " TO " + role },
		func() string { return "REVOKE ALL ON " + qualified(r) + " FROM " + role },
		func() string { return "ALTER DEFAULT PRIVILEGES IN SCHEMA other GRANT SELECT ON TABLES TO " + role },
		func() string { return "REASSIGN OWNED BY dt_app TO dt_reader" },
		func() string {
			return "GRANT CREATE ON DATABASE " + firstDatabase + ", " + furtherDatabase + " TO " + role
		},
	})
}

// change writes rows.
func change(r *rand.Rand) string {
	name, col := qualified(r), column(r)
	return pick(r, []func() string{
		func() string { return "INSERT INTO " + name + " (" + col + ") VALUES (" + value(r) + ")" },
		func() string {
			return "INSERT INTO " + name + " (" + col + ") VALUES (" + value(r) + "), (" + value(r) + "), (" + value(r) + ")"
		},
		func() string { return "INSERT INTO " + name + " DEFAULT VALUES" },
		func() string { return "INSERT INTO " + name + " (" + col + ") SELECT g FROM generate_series(1, 300) g" },
		func() string { return "UPDATE " + name + " SET " + col + " = " + value(r) + " WHERE id % 3 = 1" },
		func() string { return "UPDATE " + name + " SET " + col + " = " + value(r) },
		func() string { return "DELETE FROM " + name + " WHERE id % 5 = 2" },
		func() string { return "TRUNCATE " + name + one(r, []string{"", " RESTART IDENTITY"}) },
	})
}

// anything draws a statement of any kind, for any session.
func anything(r *rand.Rand) func(*player) {
	var sql string
	session, limit := r.IntN(sessions), 0
	switch kind := r.IntN(38); {
	case servers >= 18 && r.IntN(8) == 0:
		sql = newer(r)
	case kind < 8:
		sql = change(r)
	case kind < 10:
		sql = bulk(r)
	case kind < 16:
		sql = definition(r)
	case kind < 22:
		sql = structure(r)
	case kind < 23:
		sql = global(r)
	case kind < 24:
		sql = one(r, []string{"SET ", "SET ", "SET LOCAL "}) + one(r, settings)
	case kind < 25:
		sql = one(r, []string{"SET ROLE dt_app", "RESET ROLE"})
	case kind < 27:
		sql = one(r, []string{"BEGIN", "BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ", "COMMIT", "COMMIT", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s"})
	case kind < 32:
		sql = depth(r)
	case kind < 33:
		sql, limit = long(r), 1+r.IntN(60)
	case kind < 34:
		sql = strings.Join([]string{definition(r), change(r), structure(r)}, "; ")
	default:
		sql = family(0).upkeep(r)
	}
	return func(p *player) {
		s := p.session(session)
		if limit > 0 {
			s.quietly(fmt.Sprintf("SET statement_timeout = %d", limit))
			defer s.quietly("RESET statement_timeout")
		}
		s.run(sql)
	}
}
