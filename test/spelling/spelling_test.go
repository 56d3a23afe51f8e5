package spelling

import (
	"regexp"
	"strings"
	"testing"

	"quorate/replication/sqltext"
)

func TestRespell(t *testing.T) {
	const sql = `CREATE function shown("Mixed" int) AS $$ SELECT shown; $$, 'It''s', E'a\'B' -- Note`
	form := regexp.MustCompile(`^(?i:create function) (\S+)\("Mixed" (?i:int\) as) (\$\S*\$) SELECT (\S+); (\$\S*\$), 'It''s', E'a\\'B' -- Note$`)
	seen := map[string]bool{}
	for seed := range uint64(50) {
		style := Style{Seed: seed, Names: []string{"shown"}}
		got := style.Respell(sql)
		parts := form.FindStringSubmatch(got)
		if parts == nil || sqltext.Lower(parts[1]) != parts[3] || parts[2] != parts[4] || got != style.Respell(sql) {
			t.Fatalf("seed %d has changed the meaning, or does not repeat: %s", seed, got)
		}
		for kind, is := range map[string]bool{
			"lower case": strings.HasPrefix(got, "create function"), "capitals": strings.HasPrefix(got, "CREATE FUNCTION"),
			"a foreign name": !sqltext.IsASCII(parts[1]), "a plain name": parts[3] == "shown", "a foreign tag": !sqltext.IsASCII(parts[2]),
		} {
			seen[kind] = seen[kind] || is
		}
	}
	for kind, was := range seen {
		if !was {
			t.Errorf("no seed has drawn %s", kind)
		}
	}
}
