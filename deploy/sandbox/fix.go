package sandbox

import (
	"cmp"
	"fmt"
	"path/filepath"

	"quorate/sidecar/host/fixes"
)

// Fix returns the fix of a finding as it is done for a region of the sandbox in dir, which has no systemd unit.
func Fix(text, dir, region string) string {
	f, rest, ok := fixes.Leading(text)
	if !ok {
		return text
	}
	logs := filepath.Join(dir, cmp.Or(region, "*"), "log") // a finding about the cluster names no region
	switch f.Kind {
	case fixes.CheckNetwork:
		return fmt.Sprintf("paxosctl dev heal %s --dir %s", region, dir)
	case fixes.ReviveSidecar, fixes.ReviveServer:
		return fmt.Sprintf("paxosctl dev status --dir %s; paxosctl dev start %s --dir %[1]s", dir, region)
	case fixes.ShowServerLoad: // the server runs, so starting it would do nothing
		return fmt.Sprintf("paxosctl dev status --dir %s; top%s", dir, rest)
	case fixes.ShowLog, fixes.ShowRecentLog, fixes.SearchLog:
		return "tail -n 50 " + filepath.Join(logs, "quorate.log")
	case fixes.CheckServer:
		return "quorate check --config " + filepath.Join(dir, region, "region.yaml") + rest
	case fixes.SearchServerLog:
		return fmt.Sprintf("grep -r '%s' %s%s", f.Args[0], filepath.Join(logs, "postgres.log"), rest)
	case fixes.RunPsql:
		return fmt.Sprintf("paxosctl dev psql %s --dir %s %s%s", region, dir, f.Args[0], rest)
	case fixes.RenewCertificate:
		return fmt.Sprintf("paxosctl cert renew --ca-dir %s %[1]s/%s.crt%s", CertificateDir(dir), f.Args[0], rest)
	}
	return text
}
