package inforce

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/hba"
)

// TestChangesAroundAReload plays stories in which "read" stands for a renewal. Each begins with a copy of the closed file.
func TestChangesAroundAReload(t *testing.T) {
	postgres := postgrestest.Start(t, nil)
	server := &reloaded{conn: postgrestest.Connect(t, postgres, "postgres")}
	edits := map[string]struct{ file, text string }{
		"close":         {"pg_hba.conf", debian},
		"open":          {"pg_hba.conf", debian + "host all all 10.9.0.0/24 scram-sha-256"},
		"ldap":          {"pg_hba.conf", debian + "host all all 10.9.0.0/24 ldap ldapserver=dir ldapprefix=x"},
		"spare":         {"spare.conf", debian + "host all all 10.9.0.0/24 scram-sha-256"},
		"closeWithTypo": {"pg_hba.conf", debian + "host all"},
		"typo":          {"pg_hba.conf", "host all"},
		"unmap":         {"pg_ident.conf", ""},
		"map":           {"pg_ident.conf", "staff ann shop"},
	}
	for _, tc := range []struct {
		name, story string
		open        bool   // the rules admit a client on another machine in the end
		doubts      string // in the end
	}{
		{name: "an edit waits for its reload", story: "open read"},
		{name: "the same after a reload that was seen", story: "reload read open read"},
		{name: "the same across a restart", story: "reload read open restart read"},
		{name: "a typo that the server has refused", story: "typo reload read"},
		{name: "a touch of the file that the copy has", story: "reload close restart read"},
		{name: "a touch of an edit that was seen", story: "open read reload open read", open: true},
		{name: "a touch of an edit that was not seen", story: "open reload open read", doubts: "pg_hba.conf"},
		{name: "a typo hides what was loaded", story: "open reload typo read", doubts: "pg_hba.conf"},
		{name: "a doubt outlasts a restart and the former text", story: "open reload open read close restart read", doubts: "pg_hba.conf"},
		{name: "a doubt outlasts a reload that fails", story: "open reload open read typo reload read", doubts: "pg_hba.conf"},
		{name: "a reload ends the doubt", story: "open reload open read reload read", open: true},
		{name: "each file has its own doubt", story: "open map reload map read", open: true, doubts: "pg_ident.conf"},
		{name: "in doubt, the present file refuses too", story: "open reload read close reload close read", doubts: "pg_hba.conf"},
		{name: "the same after a restart", story: "open reload read close reload close read open restart read", doubts: "pg_hba.conf"},
		{name: "in doubt, an edit that was seen refuses too", story: "open reload read close read reload open read", doubts: "pg_hba.conf"},
		{name: "in doubt, the rest of a file with a typo refuses too", story: "open reload read close reload closeWithTypo read", doubts: "pg_hba.conf"},
		{name: "in doubt, two methods refuse", story: "open reload read ldap reload ldap read", doubts: "pg_hba.conf"},
		{name: "a link to an older file waits for its reload", story: "spare reload read link read"},
		{name: "the same if the reload was not seen yet", story: "spare reload link read", doubts: "pg_hba.conf"},
		{name: "a link counts after a reload", story: "spare reload read link read reload read", open: true},
	} {
		dir := t.TempDir()
		var k *Keeper
		var rules *admission.Rules
		path := filepath.Join(postgres.DataDir(), "pg_hba.conf")
		if err := os.Remove(path); err != nil { // it may be a link
			t.Fatal(err)
		}
		for step := range strings.FieldsSeq("close unmap reload restart read " + tc.story) {
			var err error
			switch step {
			case "reload":
				server.at = time.Now()
				time.Sleep(20 * time.Millisecond) // files get their times from a coarse clock
			case "restart":
				k = NewKeeper(server, dir, slog.New(slog.DiscardHandler))
			case "read":
				rules, err = k.Renew(t.Context())
			case "link":
				err = errors.Join(os.Remove(path), os.Symlink("spare.conf", path))
			default:
				err = os.WriteFile(filepath.Join(postgres.DataDir(), edits[step].file), []byte(edits[step].text), 0o644)
			}
			if err != nil {
				t.Fatalf("%s: %s: %v", tc.name, step, err)
			}
		}
		_, refusal := rules.Decide(t.Context(), server.ForLogin, hba.Client{Address: netip.MustParseAddr("10.9.0.7"), TLS: true, Role: "shop", Database: "app"}, nil)
		if open, doubts := refusal == nil, strings.Join(k.Doubts(), ", "); open != tc.open || doubts != tc.doubts {
			t.Errorf("%s: the copy is open: %t, with the doubts %q; want %t and %q", tc.name, open, doubts, tc.open, tc.doubts)
		}
	}
}
