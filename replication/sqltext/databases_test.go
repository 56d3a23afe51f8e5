package sqltext

import (
	"slices"
	"strings"
	"testing"
)

func TestCreateByExplain(t *testing.T) {
	for text, want := range map[string]bool{
		"EXPLAIN ANALYZE CREATE TABLE t AS SELECT 1":                          true,
		"BEGIN; explain analyse verbose create materialized view v AS SELECT": true,
		"EXPLAIN (COSTS off, ANALYZE) CREATE UNLOGGED TABLE t AS SELECT 1":    true,
		"EXPLAIN (ANALYZE 'on') WITH w AS (SELECT 1) SELECT * INTO t FROM w":  true,
		"EXPLAIN ANALYZE SELECT 1 INTO temp":                                  true,
		"EXPLAIN ANALYZE CREATE TABLE temp AS SELECT 1":                       true,

		"EXPLAIN CREATE TABLE t AS SELECT 1":                            false,
		"EXPLAIN (ANALYZE false, VERBOSE) CREATE TABLE t AS SELECT 1":   false,
		"EXPLAIN (ANALYZE 0) CREATE TABLE t AS SELECT 1":                false,
		"EXPLAIN ANALYZE CREATE LOCAL TEMP TABLE t AS SELECT 1":         false,
		"EXPLAIN ANALYZE CREATE TEMPORARY TABLE t AS SELECT 1":          false,
		"EXPLAIN ANALYZE CREATE TABLE IF NOT EXISTS pg_temp.t AS TABLE": false,
		"EXPLAIN ANALYZE SELECT 1 INTO TEMP t":                          false,
		"EXPLAIN ANALYZE WITH w AS (INSERT INTO t SELECT) SELECT":       false,
		"EXPLAIN ANALYZE MERGE INTO t USING u ON true":                  false,
		"EXPLAIN ANALYZE SELECT t.into, 'into' AS into FROM t":          false,
		"SELECT 'EXPLAIN ANALYZE CREATE TABLE t AS SELECT'":             false,
		"EXPLAIN (SELECT 1)": false,
		"EXPLAIN ANALYZE":    false,
		"EXPLAIN (ANALYZE":   false,
	} {
		if got := slices.Equal(DatabaseCommands([]byte(text)), []DatabaseCommand{{Verb: CreateByExplain}}); got != want {
			t.Errorf("%s: %v, want %v", text, got, want)
		}
	}
}

func TestDatabaseCommands(t *testing.T) {
	type commands = []DatabaseCommand
	for text, want := range map[string]commands{
		"create database Shop":                 {{Verb: CreateDatabase, Name: "shop"}},
		`/* a */ CREATE DATABASE "a ""B";`:     {{Verb: CreateDatabase, Name: `a "B`}},
		"CREATE DATABASE a TEMPLATE = DEFAULT": {{Verb: CreateDatabase, Name: "a"}},
		"CREATE DATABASE a WITH OWNER template CONNECTION LIMIT = -12 TEMPLATE 'B' TABLESPACE = Fast": {{Verb: CreateDatabase, Name: "a", Template: "B", Tablespace: "fast"}},
		"CREATE DATABASE a LOCALE 'de_DE.UTF-8' LC_CTYPE = 'C' LOCALE_PROVIDER icu ICU_LOCALE 'de'": {{Verb: CreateDatabase, Name: "a",
			Locale: LocaleOptions{Locale: "de_DE.UTF-8", Ctype: "C", Provider: "icu"}}},
		"DROP DATABASE a":                          {{Verb: DropDatabase, Name: "a"}},
		"DROP DATABASE if":                         {{Verb: DropDatabase, Name: "if"}},
		"DROP DATABASE IF EXISTS force":            {{Verb: DropDatabase, Name: "force"}},
		"DROP DATABASE IF EXISTS a WITH (FORCE)":   {{Verb: DropDatabase, Name: "a", Force: true}},
		"-- a\ndrop database a(force);;":           {{Verb: DropDatabase, Name: "a", Force: true}},
		"DROP DATABASE " + strings.Repeat("ä", 40): {{Verb: DropDatabase, Name: strings.Repeat("ä", 31)}},
		"BEGIN; ALTER DATABASE a RENAME TO b; ALTER DATABASE c RENAME TO a; COMMIT": {{Verb: RenameDatabase, Name: "a", NewName: "b"}, {Verb: RenameDatabase, Name: "c", NewName: "a"}},

		"SELECT; ALTER DATABASE a WITH IS_TEMPLATE 1 ALLOW_CONNECTIONS = 'Off'": {{Verb: AlterDatabase, Name: "a", Access: AccessOptions{Closed: true}}},
		"CREATE DATABASE a CONNECTION LIMIT 12 ALLOW_CONNECTIONS 0":             {{Verb: CreateDatabase, Name: "a", Access: AccessOptions{Closed: true, Limited: true, Limit: 12}}},
		"ALTER DATABASE a ALLOW_CONNECTIONS true CONNECTION LIMIT=-1":           {{Verb: AlterDatabase, Name: "a"}},
		"ALTER DATABASE a SET allow_connections = off":                          {{Verb: AlterDatabase, Name: "a"}},

		// The server refuses these, or they do something else.
		"DROP DATABASE a (FORCE); SELECT 1": nil,
		"DROP DATABASE a (FORCE":            nil,
		"DROP DATABASE a b":                 nil,
		"DROP DATABASE":                     nil,
		`DROP DATABASE U&"\0061"`:           nil,
		"SELECT '; DROP DATABASE a'":        nil,
		"DROP TABLE database":               nil,
		"":                                  nil,
	} {
		if got := DatabaseCommands([]byte(text)); !slices.Equal(got, want) {
			t.Errorf("%s: %+v, want %+v", text, got, want)
		}
	}
}
