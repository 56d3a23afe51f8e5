package standby

import (
	"flag"
	"regexp"
	"testing"

	"quorate/test/overlay"
	"quorate/test/skip"
)

var mutating = flag.Bool("standby.mutants", false, "switch each fix of the table off, and expect a difference")

// mutants bring back wrong answers that applications once got.
var mutants = []struct {
	overlay.Mutant
	difference string // One of the differences matches this expression.
}{
	{overlay.Mutant{Name: "a test database is not replicated", Edits: []overlay.Edit{{File: "sidecar/host/config/config.go",
		Before: `return []string{"prisma_migrate_shadow_db_*"}`, After: `if ON { return []string{"*_test"} }; return []string{"prisma_migrate_shadow_db_*"}`}}},
		`(?s)^a database, .*Quorate: +3D000`},
	{overlay.Mutant{Name: "a follower reads unlogged tables", Edits: []overlay.Edit{{File: "sidecar/gateway/standby/judge.go",
		Before: "case kind == graph.Unlogged && ", After: "case !ON && kind == graph.Unlogged && "}}},
		`^an unlogged table, on listen.postgres_read`},
	{overlay.Mutant{Name: "a follower notifies", Edits: []overlay.Edit{{File: "sidecar/gateway/standby/judge.go",
		Before: "case kind == graph.Notifies && ", After: "case !ON && kind == graph.Notifies && "}}},
		`^a notification, on listen.postgres_read`},
	{overlay.Mutant{Name: "setval of a new sequence waits for a mark", Objects: []overlay.Edit{{File: "builtins",
		Before: "result := ORIGINAL; PERFORM quorate.send_sequence($1);", After: "result := ORIGINAL;"}}},
		`^(setval [a-z ]+|an import with its sequence), on listen.postgres:`},
	{overlay.Mutant{Name: "a follower gives its own WAL position", Objects: []overlay.Edit{{File: "standby", Before: "    RETURN own;", After: "    RETURN NULL;"}}},
		`^pg_current_wal_lsn, on listen.postgres_read`},
}

// mutations applies all mutants to the sources.
func mutations(t *testing.T) *overlay.Mutants {
	var all []overlay.Mutant
	for _, m := range mutants {
		all = append(all, m.Mutant)
	}
	return overlay.WithMutants(t, "../..", all)
}

// TestMutantsFit checks without building anything that each mutant still matches the source.
func TestMutantsFit(t *testing.T) { mutations(t) }

// TestMutants plays against a daemon with one fix switched off. A failover can come too late to lose a value, so it may take more
// rounds than the short form has.
func TestMutants(t *testing.T) {
	if !*mutating {
		skip.Because(t, skip.NotAsked, "give -standby.mutants, as make test-release does")
	}
	daemon := mutations(t).BuildSidecar()
	for _, m := range mutants {
		t.Run(m.Name, func(t *testing.T) {
			t.Setenv(overlay.MutantVariable, m.Name)
			w, wanted := start(t, daemon, 1), regexp.MustCompile(m.difference)
			for w.rounds < 4*shortRounds {
				for _, d := range w.round() {
					if wanted.MatchString(d.String()) {
						t.Logf("round %d: %s", w.rounds, d)
						return
					}
				}
			}
			t.Errorf("no difference matches %q", m.difference)
		})
	}
}
