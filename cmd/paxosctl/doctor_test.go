package main

import (
	"context"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/admin/admintest"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// patient is a region whose sidecar reports what it was given.
type patient struct {
	diagnosispb.UnimplementedDiagnosisServer
	report *diagnosispb.Report
}

func (patient) Clock(context.Context, *diagnosispb.ClockRequest) (*diagnosispb.ClockReply, error) {
	return diagnosis.Now(), nil
}

func (p patient) Examine(context.Context, *diagnosispb.ExamineRequest) (*diagnosispb.ExamineReply, error) {
	return &diagnosispb.ExamineReply{Reports: []*diagnosispb.Report{p.report}}, nil
}

// hospital serves three regions with these findings by region. Those that are not in the
// map do not examine themselves.
func hospital(t *testing.T, findings map[string][]*diagnosispb.Finding) *admintest.Cluster {
	return admintest.StartWith(t, func(cfg *adminserver.Config) {
		region := cfg.Backend.(*admintest.Region).Name
		if found, ok := findings[region]; ok {
			cfg.Register = func(server *grpc.Server) {
				diagnosispb.RegisterDiagnosisServer(server, patient{report: &diagnosispb.Report{
					Region: region, Examined: true, Version: "v1.2.3", Commit: "0123456789ab", Postgres: "15.18", LogLevel: 2, Findings: found,
				}})
			}
		}
	}, "r1", "r2", "r3")
}

func TestDoctor(t *testing.T) {
	well := hospital(t, map[string][]*diagnosispb.Finding{"r1": nil, "r2": nil, "r3": nil})
	out, err := run(t, "doctor", "--dir", sandboxOf(t, well, "r1", "r2", "r3"))
	if err != nil || !strings.HasSuffix(out, "\nnothing to do\n") {
		t.Errorf("a sound cluster: %v, %s", err, out)
	}

	finding := func(severity, region, problem, fix string) *diagnosispb.Finding {
		return &diagnosispb.Finding{Severity: severity, Region: region, Check: "test", Problem: problem, Fix: fix}
	}
	const hasty = "synchronous_commit is off for role hasty"
	ill := hospital(t, map[string][]*diagnosispb.Finding{
		"r1": {finding("warning", "r1", hasty, "ALTER ROLE hasty RESET synchronous_commit;")},
		"r2": {finding("warning", "r2", hasty, "ALTER ROLE hasty RESET synchronous_commit;"), finding("error", "r2", "session 7 of user \x1b[2Jmallory:\n\tidle", "SELECT pg_terminate_backend(7);")},
	})
	dir := sandboxOf(t, ill, "r1", "r2", "r3")
	for file, args := range map[string][]string{"doctor.txt": {"doctor"}, "doctor.json": {"doctor", "-o", "json"}} {
		out, err := run(t, append(args, "--dir", dir)...)
		if exitCode(err) != exitFindings {
			t.Errorf("%s: exit code %d, %v", file, exitCode(err), err)
		}
		golden(t, file, regexp.MustCompile(`("clock_\w+"): [-+.\de]+`).ReplaceAllString(out, "$1: 0"))
	}
	unknown := hospital(t, map[string][]*diagnosispb.Finding{"r1": {finding("error", "r1", "no leader known", "journalctl -u quorate -n 50"),
		finding("warning", "r1", "it expires", "paxosctl cert renew --ca-dir ca r1/r1.crt"), finding("warning", "r1", "it sorts otherwise", "psql -d 'app' -c 'REINDEX DATABASE app'")}})
	other := sandboxOf(t, unknown, "r1")
	if out, _ := run(t, "doctor", "--dir", other); !strings.Contains(out, "fix: tail -n 50 "+other+"/r1/log/quorate.log\n") {
		t.Errorf("the log of a region of a sandbox: %s", out)
	} else if !strings.Contains(out, "paxosctl cert renew --ca-dir "+other+"/tls "+other+"/tls/r1.crt\n") {
		t.Errorf("the certificate of a region of a sandbox: %s", out)
	} else if !strings.Contains(out, "fix: paxosctl dev psql r1 --dir "+other+" -d 'app' -c 'REINDEX DATABASE app'\n") {
		t.Errorf("the database of a region of a sandbox: %s", out)
	}
	ill.Stop("r3")
	if out, err := run(t, "doctor", "--dir", dir); exitCode(err) != exitFindings || !strings.Contains(out, "error: r3: the region does not answer: connection refused\n  fix: paxosctl dev status --dir "+dir+"; paxosctl dev start r3 --dir "+dir+"\n") {
		t.Errorf("a region of a sandbox does not run: %v, %s", err, out)
	}
	for _, r := range []string{"r1", "r2"} {
		ill.Stop(r)
	}
	if _, err := run(t, "doctor", "--dir", dir); exitCode(err) != exitUnreachable {
		t.Errorf("without any sidecar: %v", err)
	}
}
