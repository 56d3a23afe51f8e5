package sandbox

import (
	"testing"

	"quorate/sidecar/host/fixes"
)

func TestFix(t *testing.T) {
	const start, showLog = "paxosctl dev status --dir /box; paxosctl dev start r2 --dir /box", "tail -n 50 /box/r2/log/quorate.log"
	for text, want := range map[string]string{
		fixes.CheckNetwork.Text():                        "paxosctl dev heal r2 --dir /box",
		fixes.ReviveSidecar.Text():                       start,
		fixes.ReviveServer.Text():                        start,
		fixes.ShowServerLoad.Text() + " # it is slow":    "paxosctl dev status --dir /box; top # it is slow",
		fixes.CheckServer.Text():                         "quorate check --config /box/r2/region.yaml",
		fixes.ShowLog.Text():                             showLog,
		fixes.ShowRecentLog.Text("10") + " # says why":   showLog,
		fixes.SearchLog.Text("archiv|backup"):            showLog,
		fixes.SearchServerLog.Text("wait") + " # or not": "grep -r 'wait' /box/r2/log/postgres.log # or not",
		fixes.RenewCertificate.Text("r2"):                "paxosctl cert renew --ca-dir /box/tls /box/tls/r2.crt",
		"psql -d 'app' -c 'SELECT 1'":                    "paxosctl dev psql r2 --dir /box -d 'app' -c 'SELECT 1'",
		"paxosctl status --watch":                        "paxosctl status --watch",
		"SELECT pg_reload_conf();":                       "SELECT pg_reload_conf();",
	} {
		if got := Fix(text, "/box", "r2"); got != want {
			t.Errorf("%s\ngot  %s\nwant %s", text, got, want)
		}
	}
	if got := Fix(fixes.ShowLog.Text(), "/box", ""); got != "tail -n 50 /box/*/log/quorate.log" {
		t.Errorf("without a region: %s", got)
	}
}
