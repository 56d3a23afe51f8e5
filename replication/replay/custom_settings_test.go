package replay

import (
	"strings"
	"testing"
)

// TestCustomSettingsOfFunctions: what needs a custom setting of the writer is refused at the
// statement, or applies in a region that lacks the setting.
func TestCustomSettingsOfFunctions(t *testing.T) {
	p, s := installed(t)
	function := func(name, rest string) string {
		return "CREATE OR REPLACE FUNCTION " + name + "(v text) RETURNS text IMMUTABLE " + rest
	}
	p.do("SET app.salt = 'pepper'")
	p.carried(s, "CREATE TABLE person (id int PRIMARY KEY, mail text)", "INSERT INTO person VALUES (1, 'a')",
		function("salted", "LANGUAGE sql AS $$ SELECT md5(v || current_setting('app.salt')) $$"),
		function("lenient", "LANGUAGE sql RETURN concat(v, current_setting('App.Salt', true))"),
		function(`"Outer"`, "LANGUAGE plpgsql AS $$ BEGIN RETURN public.SALTED (v); END $$"),
		function("outermost", `LANGUAGE sql RETURN "Outer"(v)`),
		function("computed", "LANGUAGE sql AS $$ SELECT v || current_setting('app' || '.salt') $$"),
		"CREATE FUNCTION show_salt(OUT v text) LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SHOW app.salt' INTO v; END $$", function("shown", "LANGUAGE sql RETURN v || show_salt()"),
		"CREATE VIEW salt AS SELECT current_setting('app.salt') AS s", function("viewed", "LANGUAGE sql AS $$ SELECT v || s FROM salt $$"),
		"CREATE VIEW above AS TABLE salt; CREATE VIEW calling AS SELECT salted('') AS s",
		"CREATE OPERATOR !# (rightarg = text, function = salted)", function("operated", "LANGUAGE sql AS $$ SELECT !# v $$"),
		function("fixed", "LANGUAGE sql SET app.salt = 'always' AS $$ SELECT public.salted(v) $$"),
		function("zoned", "LANGUAGE sql AS $$ SELECT v || current_setting('TimeZone') $$"),
		function("deep", "LANGUAGE plpgsql AS $$ BEGIN IF v <> '' THEN RETURN public.deep(''); END IF; RETURN v; END $$"), function("plain", "LANGUAGE sql AS $$ SELECT public.deep(v) $$"),
		"CREATE DOMAIN unsalted AS text CHECK (VALUE <> current_setting('app.salt'))", "CREATE DOMAIN short AS text", "CREATE INDEX ON person ((mail::short))",
		"CREATE INDEX ON person (fixed(mail), zoned(mail), plain(mail))")
	refused := []string{
		"ALTER TABLE person ADD hash text GENERATED ALWAYS AS (salted(mail)) STORED",
		"CREATE TABLE other (v text, hash text GENERATED ALWAYS AS (outermost(v)) STORED)",
		"CREATE TABLE other (v text) PARTITION BY LIST (salted(v))",
		"CREATE TABLE other (v text, EXCLUDE (salted(v) WITH =))",
		"CREATE SCHEMA inside CREATE TABLE other (v text) CREATE INDEX ON other (public.salted(v))",
		"CREATE INDEX ON person (id) WHERE salted(mail) > ''", "CREATE INDEX ON person ((!# mail))",
		function("deep", "LANGUAGE sql AS $$ SELECT salted(v) $$"), "ALTER FUNCTION fixed RESET ALL",
		"CREATE INDEX ON person ((mail::unsalted))", "ALTER DOMAIN short ADD CHECK (salted(VALUE) <> '')",
		function("deep", "LANGUAGE sql AS 'TABLE above'"), function("deep", "LANGUAGE sql AS 'TABLE calling'"),
		"DROP FUNCTION deep; ALTER FUNCTION lenient RENAME TO deep",
	}
	for _, name := range []string{"salted", "lenient", `"Outer"`, "outermost", "computed", "shown", "viewed", "operated"} {
		refused = append(refused, "CREATE INDEX ON person ("+name+"(mail))")
	}
	for _, sql := range refused {
		_, err := p.source.Exec(t.Context(), sql)
		// From PostgreSQL 17 on, the server itself finds no name without a schema while it builds an index.
		notFound := one[bool](t, p.source, "SELECT current_setting('server_version_num')::int >= 170000") && (isCode(err, "42883") || isCode(err, "42P01"))
		if !notFound && (err == nil || !strings.Contains(err.Error(), "would depend on")) {
			t.Errorf("%s: got %v, want a refusal", sql, err)
		}
	}
	p.carried(s, "CREATE TEMP TABLE scratch (v text); CREATE INDEX ON scratch (salted(v))",
		"CREATE TABLE once (id int PRIMARY KEY, v text)", "INSERT INTO once VALUES (1, 'a')",
		"ALTER TABLE once ALTER v TYPE text USING outermost(v)", "ALTER TABLE once ADD w text DEFAULT lenient('w')",
		"CREATE TABLE parts (v text) PARTITION BY LIST (v)", "CREATE TABLE part PARTITION OF parts FOR VALUES IN (salted('a'))", "INSERT INTO parts VALUES (salted('a'))")

	// The leader alone evaluates constraints.
	p, s = installed(t)
	p.do("SET app.salt = 'pepper'", function("salted", "LANGUAGE sql AS $$ SELECT md5(v || current_setting('app.salt')) $$"),
		"CREATE DOMAIN checked AS text CHECK (salted(VALUE) <> '')", "CREATE TABLE a (id int PRIMARY KEY, v text CHECK (salted(v) <> ''))",
		"CREATE TABLE b (id int PRIMARY KEY, v checked, w checked[])", "INSERT INTO a VALUES (1, 'a')", "INSERT INTO b VALUES (1, 'b', '{c}')", "UPDATE b SET v = 'c'")
	p.apply(s, p.transactions())
	p.same("a", "b")
}
