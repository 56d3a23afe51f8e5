package site

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"quorate/sidecar/host/fixes"
)

func TestFixesInAPod(t *testing.T) {
	for _, tc := range []struct{ member, usual, want string }{
		{"r1", "journalctl -u quorate --grep 'archiv|backup' -n 50", "kubectl logs quorate-0 -c quorate | grep -E 'archiv|backup' | tail -n 50"},
		{"r1", "journalctl -u quorate --since -10min # says why", "kubectl logs quorate-0 -c quorate --since 10m # says why"},
		{"r1", "psql -d 'app' -c 'REINDEX INDEX i'", "kubectl exec quorate-0 -c postgres -- psql -d 'app' -c 'REINDEX INDEX i'"},
		{"r1", "df -h /var/lib/postgresql/data/server", "kubectl exec quorate-0 -c quorate -- df -h /var/lib/postgresql/data/server"},
		{"r1", "paxosctl replay seed --region r1", "kubectl exec quorate-0 -c quorate -- paxosctl replay seed --region r1"},
		{"r1", "SELECT pg_reload_conf(); -- see paxosctl doctor", "SELECT pg_reload_conf(); -- see paxosctl doctor"},
		{"r1-gateway-1", "systemctl restart quorate", "kubectl delete pod quorate-gateway-1"},
		{"r1-gateway-1", "paxosctl cert show /etc/quorate/*.crt",
			"kubectl exec quorate-gateway-1 -c quorate -- paxosctl cert show /etc/quorate-tls/quorate-gateway-1/tls.crt"},
	} {
		at := Site{Pod: PodOf(tc.member)}
		if got := at.Rewrite(tc.usual); got != tc.want || at.Rewrite(got) != got {
			t.Errorf("got  %s\nwant %s\nthen %s", got, tc.want, at.Rewrite(got))
		}
	}
}

// The file has a text of each kind as sidecars send it, and below that the command for a pod. A text that a release
// has sent stays in the file for as long as regions of that release may be in a cluster.
func TestEveryKindInAPod(t *testing.T) {
	file, err := os.ReadFile("testdata/fixes.txt")
	if err != nil {
		t.Fatal(err)
	}
	at, seen := Site{Pod: "quorate-0"}, map[fixes.Kind]bool{}
	for pair := range strings.SplitSeq(strings.TrimSpace(string(file)), "\n\n") {
		sent, want, _ := strings.Cut(pair, "\n")
		f, _, _ := fixes.Leading(sent)
		seen[f.Kind] = true
		if got := at.Rewrite(sent); got != want || at.Rewrite(got) != got {
			t.Errorf("got  %s\nwant %s\nthen %s", got, want, at.Rewrite(got))
		}
	}
	for _, k := range fixes.All() {
		if !seen[k] {
			t.Errorf("testdata/fixes.txt has no text of the kind %q", k)
		}
	}
}

// Every text in the sidecar's source that names a program of a machine has a counterpart for a pod.
func TestNoFixNeedsAMachine(t *testing.T) {
	ofMachine := regexp.MustCompile(`\b(systemctl|journalctl|apt|sudo|sudoedit) `)
	at, found := Site{Pod: "quorate-0"}, 0
	err := filepath.WalkDir("../..", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && entry.Name() == "site":
			return fs.SkipDir
		case !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go"):
			return nil
		}
		source, err := os.ReadFile(file)
		if err != nil || !ofMachine.Match(source) {
			return err
		}
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(file, -1, len(source)), source, nil, 0)
		for _, kind, quoted := s.Scan(); kind != token.EOF; _, kind, quoted = s.Scan() {
			if text, _ := strconv.Unquote(quoted); kind == token.STRING && ofMachine.MatchString(text) {
				found++
				if got := at.Rewrite(text); ofMachine.MatchString(got) || at.Rewrite(got) != got {
					t.Errorf("%s: in a pod, %q becomes %q: give it a kind in package fixes, and a case in inPod", file, text, got)
				}
			}
		}
		return nil
	})
	if err != nil || found < 10 {
		t.Errorf("found %d texts: %v", found, err)
	}
}
