package sqltext

import (
	"strings"
	"testing"
)

func TestWithoutValidation(t *testing.T) {
	for _, c := range []struct {
		marked     string // ^ stands where NOT VALID belongs; none: the statement stays as it is
		foreignKey bool
	}{
		{marked: "ALTER TABLE t ADD CHECK (f(a, b) AND NOT valid)^"},
		{marked: `alter table if exists only "a,b".add add constraint "check" check (a = ')') no inherit^ -- why`},
		{marked: "ALTER TABLE t * ADD CHECK (a > 0)^, ADD CONSTRAINT k FOREIGN KEY (a, b) REFERENCES u ON DELETE SET NULL (a) NOT DEFERRABLE^;", foreignKey: true},
		{marked: "ALTER TABLE t ADD CHECK (a > 0) NOT VALID"},
		{marked: "ALTER TABLE t ADD CHECK (a > 0) NOT ENFORCED"},
		{marked: "ALTER TABLE t ADD CHECK (a > 0), ADD b int"},
		{marked: `ALTER TABLE t ADD "check" int CHECK ("check" > 0)`},
		{marked: "ALTER TABLE t ADD CONSTRAINT k UNIQUE (a)"},
		{marked: "ALTER TABLE t ADD CHECK (a > 0); ALTER TABLE t ADD CHECK (a > 1)"},
		{marked: "ALTER DOMAIN d ADD CHECK (VALUE > 0)"},
		{marked: "ALTER TABLE"},
	} {
		want := ""
		if strings.Contains(c.marked, "^") {
			want = strings.ReplaceAll(c.marked, "^", " NOT VALID")
		}
		if got, foreignKey := WithoutValidation(strings.ReplaceAll(c.marked, "^", ""), false); got != want || foreignKey != c.foreignKey {
			t.Errorf("%s: %q, with a foreign key: %v", c.marked, got, foreignKey)
		}
	}
}
