package parity

import (
	"flag"
	"regexp"
	"testing"

	"quorate/test/overlay"
	"quorate/test/skip"
)

var mutating = flag.Bool("parity.mutants", false, "switch each fix of the table off, and expect the short form to fail")

// mutants bring back errors and waits that applications once met.
var mutants = []struct {
	name       string
	among      func(try) bool // Only such tries can show the fault.
	difference string         // A difference of the short form matches this expression.
	edit       overlay.Edit   // See overlay.Mutant.
}{
	{
		"the index build of any partition counts", func(t try) bool { return t.layout == partitions },
		`(?s)ATTACH PARTITION.*PostgreSQL: ALTER TABLE.*Quorate: 40001 .* has not finished`,
		overlay.Edit{File: "unfinished", Before: "IF tag = 'CREATE INDEX' OR tag = 'ALTER TABLE' AND tables IS NOT NULL THEN", After: "IF false THEN"},
	},
	{
		"serializable transactions read the index of the footprints", isSerializableAndIndependent,
		`Quorate: 40001 .* read/write dependencies`,
		overlay.Edit{File: "overlap", Before: "IF current_setting('transaction_isolation') = 'serializable' THEN\n        WITH taken", After: "IF false THEN\n        WITH taken"},
	},
	{
		"serializable transactions read the index of the claims", isSerializableAndIndependent,
		`Quorate: 40001 .* read/write dependencies`,
		overlay.Edit{File: "overlap", Before: "= 'serializable' THEN\n            -- It notes where its claims are", After: "= '' THEN\n            -- It notes where its claims are"},
	},
	{
		"the fence reads pg_roles as the client", func(t try) bool { return t.hardened },
		`Quorate: 42501 permission denied for view pg_roles`,
		overlay.Edit{File: "event_triggers", Before: "pg_catalog.has_table_privilege('pg_catalog.pg_authid', 'TRUNCATE') THEN -- which", After: "(SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user) THEN -- which"},
	},
	{
		"every ALTER SCHEMA waits for writers", func(t try) bool { return t.layout == migration },
		`(?s)^ALTER SCHEMA common OWNER TO.*Quorate: waits .*relation ShareLock`,
		overlay.Edit{File: "renaming", Before: "CONSTANT boolean := quorate.says(statement, '\\mrename", After: "CONSTANT boolean := tag = 'ALTER SCHEMA' OR quorate.says(statement, '\\mrename"},
	},
}

func isSerializableAndIndependent(t try) bool {
	return t.isolation == "serializable" && t.layout.isIndependent()
}

// mutations applies all mutants to the sources.
func mutations(t *testing.T) *overlay.Mutants {
	var all []overlay.Mutant
	for _, m := range mutants {
		all = append(all, overlay.Mutant{Name: m.name, Objects: []overlay.Edit{m.edit}})
	}
	return overlay.WithMutants(t, "../..", all)
}

// TestMutantsFit checks without building anything that each mutant still matches the source.
func TestMutantsFit(t *testing.T) { mutations(t) }

// TestMutants runs the short form against a daemon with one fix switched off.
func TestMutants(t *testing.T) {
	if !*mutating {
		skip.Because(t, skip.NotAsked, "give -parity.mutants, as make test-release does")
	}
	daemon := mutations(t).BuildSidecar()
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			t.Setenv(overlay.MutantVariable, m.name)
			w, wanted := start(t, daemon), regexp.MustCompile(m.difference)
			for seed := uint64(1); seed <= shortSeeds; seed++ {
				if !m.among(draw(seed)) {
					continue
				}
				if d := w.check(seed); d != nil {
					if t.Logf("%s: %s", d.try, d); wanted.MatchString(d.String()) {
						return
					}
				}
			}
			t.Errorf("the short form has found no difference that matches %q", m.difference)
		})
	}
}
