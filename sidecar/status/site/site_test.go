package site

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestRewrite(t *testing.T) {
	t.Setenv(RootVariable, "")
	shop := Site{Instance: "shop", PostgresPort: 5433}
	for _, tc := range []struct{ usual, want string }{
		{"systemctl status quorate; journalctl -u quorate -n 50", "systemctl status quorate@shop; journalctl -u quorate@shop -n 50"},
		{"systemctl disable --now quorate postgresql # there", "systemctl disable --now quorate@shop postgresql@VERSION-CLUSTER # there"},
		{"systemctl restart postgresql@15-shop.service", ""},
		{"systemctl restart postgresql.service", ""},
		{"systemctl restart postgresql-16.service", ""},
		{"apt install ./quorate_VERSION_amd64.deb && systemctl restart quorate", "apt install ./quorate_VERSION_amd64.deb && systemctl restart quorate@shop"},
		{"sudo -u postgres quorate check --config /etc/quorate/region.yaml", "sudo -u postgres quorate check --instance shop"},
		{"quorate join --token-file - --start", "quorate join --instance shop --token-file - --start"},
		{"echo x >>/etc/quorate/region.yaml", "echo x >>/etc/quorate-instances/shop/region.yaml"},
		{"paxosctl cert show /etc/quorate/*.crt", "paxosctl cert show /etc/quorate-instances/shop/*.crt"},
		{"paxosctl replay seed --region r2", "paxosctl --instance shop replay seed --region r2"},
		{"psql -d 'app' -c 'REINDEX INDEX i'", "psql -p 5433 -d 'app' -c 'REINDEX INDEX i'"},
		{"schema quorate is in /srv/etc/quorate/region.yaml; df -h /var/lib/quorate/log; quorate restore --latest", ""},
	} {
		if tc.want == "" {
			tc.want = tc.usual
		}
		if got := shop.RewriteAll(tc.usual); got != tc.want {
			t.Errorf("got  %s\nwant %s", got, tc.want)
		}
		if got := shop.RewriteAll(tc.want); got != tc.want {
			t.Errorf("rewritten again: %s", got)
		}
		if got := (Site{PostgresPort: 5432}).RewriteAll(tc.usual); got != tc.usual {
			t.Errorf("for the usual installation: %s", got)
		}
	}
}

func TestNames(t *testing.T) {
	for name, valid := range map[string]bool{
		"": true, "shop": true, "2nd_shop-eu": true, strings.Repeat("a", 32): true, strings.Repeat("a", 33): false,
		"Shop": false, "-shop": false, "..": false, "a/b": false, "a b": false, "a@b": false, "a.service": false, "shop\n": false,
	} {
		if err := (Site{Instance: name}).Validate(); (err == nil) != valid {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestConfigured(t *testing.T) {
	t.Setenv(RootVariable, t.TempDir())
	want := []Site{{}, {Instance: "blog"}, {Instance: "shop"}}
	for _, s := range append(want, Site{Instance: "shop.old"}) {
		if err := os.MkdirAll(s.ConfigDir(), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(s.ConfigFile(), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if got, ok := OfFile(s.ConfigFile()); ok != slices.Contains(want, s) || ok && got != s {
			t.Errorf("%s is taken for the file of %v: %t", s.ConfigFile(), got, ok)
		}
		if _, ok := OfFile(filepath.Join(s.ConfigDir(), "trial.yaml")); ok {
			t.Errorf("another file is taken for that of %v", s)
		}
	}
	if err := os.Mkdir(Site{Instance: "empty"}.ConfigDir(), 0o755); err != nil {
		t.Fatal(err)
	}
	if got, err := Configured(); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v", got, err)
	}
}
