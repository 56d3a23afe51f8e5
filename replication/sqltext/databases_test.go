package sqltext

import (
	"slices"
	"strings"
	"testing"
)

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
