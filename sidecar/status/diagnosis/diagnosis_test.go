package diagnosis

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// told is the form in which a test compares findings: "severity region check".
func told(findings []*diagnosispb.Finding) string {
	var lines []string
	for _, f := range findings {
		if f.GetProblem() == "" || f.GetFix() == "" {
			lines = append(lines, "INCOMPLETE")
		}
		lines = append(lines, strings.Join([]string{f.GetSeverity(), f.GetRegion(), f.GetCheck()}, " "))
	}
	return strings.Join(lines, "\n")
}

func TestCompare(t *testing.T) {
	report := func(region, version, postgres string, level uint32, ahead, within time.Duration) *diagnosispb.Report {
		return &diagnosispb.Report{Region: region, Examined: true, Version: version, Commit: "c", Postgres: postgres, LogLevel: level, Clock: Offset{ahead, within}.proto()}
	}
	for name, tc := range map[string]struct {
		reports []*diagnosispb.Report
		want    string
	}{
		"alike": {[]*diagnosispb.Report{
			report("r1", "v1", "17.2", 2, 0, 0),
			report("r2", "v1", "17.2", 2, 900*time.Millisecond, time.Millisecond),
			report("r3", "v1", "", 0, -20*time.Second, 30*time.Second), // a witness, far away
			{Region: "r4", Version: "v0"},                              // did not answer
		}, ""},
		"the older of two versions": {[]*diagnosispb.Report{report("r1", "v2", "17.2", 2, 0, 0), report("r2", "v1", "17.2", 2, 0, 0)}, "warning r2 sidecar_version"},
		"the rarest version": {[]*diagnosispb.Report{report("r1", "v2", "17.2", 2, 0, 0), report("r2", "v1", "17.2", 2, 0, 0), report("r3", "v1", "17.2", 1, 0, 0)},
			"warning r1 sidecar_version\nwarning r3 log_level"},
		"major versions of PostgreSQL count before minor ones": {[]*diagnosispb.Report{report("r1", "v1", "17.2", 2, 0, 0), report("r2", "v1", "17.1", 2, 0, 0), report("r3", "v1", "16.9", 2, 0, 0)},
			"warning r3 postgres_version"},
		"minor versions of PostgreSQL": {[]*diagnosispb.Report{report("r1", "v1", "17.2", 2, 0, 0), report("r2", "v1", "17.1", 2, 0, 0), report("r3", "v1", "17.2", 2, 0, 0)},
			"warning r2 postgres_version"},
		"a clock": {[]*diagnosispb.Report{report("r1", "v1", "17.2", 2, 0, 0), report("r2", "v1", "17.2", 2, -3*time.Second, 20*time.Millisecond), report("r3", "v1", "17.2", 2, time.Millisecond, 20*time.Millisecond)},
			"warning r2 clock"},
	} {
		if got := told(Compare(tc.reports)); got != tc.want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, tc.want)
		}
	}
}

func TestQuorum(t *testing.T) {
	for _, tc := range []struct {
		q     Quorum
		spare int
		want  string
	}{
		{Quorum{Voters: 5, Phase1: 3, Phase2: 3, Voting: 5, Databases: 5, Leaders: 5}, 2, ""},
		{Quorum{Voters: 5, Phase1: 3, Phase2: 3, Voting: 4, Databases: 5, Leaders: 4}, 1, "warning  quorum"},
		{Quorum{Voters: 5, Phase1: 3, Phase2: 3, Voting: 3, Databases: 5, Leaders: 3}, 0, "error  quorum"},
		{Quorum{Voters: 5, Phase1: 3, Phase2: 3, Voting: 2, Databases: 5, Leaders: 2}, -1, "error  quorum"},
		{Quorum{Voters: 5, Phase1: 4, Phase2: 2, Voting: 5, Databases: 5, Leaders: 5}, 1, ""},
		{Quorum{Voters: 3, Phase1: 2, Phase2: 2, Voting: 3, Databases: 2, Leaders: 2}, 1, ""},              // with a witness
		{Quorum{Voters: 3, Phase1: 2, Phase2: 2, Voting: 3, Databases: 2, Leaders: 1}, 0, "error  quorum"}, // one database is being seeded
		{Quorum{Voters: 1, Phase1: 1, Phase2: 1, Voting: 1, Databases: 1, Leaders: 1}, 0, ""},
		{Quorum{}, -1, ""}, // the cluster has not been created yet
	} {
		if got := tc.q.Spare(); got != tc.spare {
			t.Errorf("%+v: %d may fail, want %d", tc.q, got, tc.spare)
		}
		if got := told(tc.q.Findings()); got != tc.want {
			t.Errorf("%+v: got %q, want %q", tc.q, got, tc.want)
		}
	}
	f := Quorum{Voters: 5, Phase1: 3, Phase2: 3, Databases: 5}.Findings()
	if len(f) != 1 || !strings.HasPrefix(f[0].GetProblem(), "no region leads") {
		t.Errorf("during an election: %v", f)
	}
	for want, q := range map[string]Quorum{
		"only 1 more region may fail before writes stop, instead of 2: of 5 voting regions, 4 take part and 4 can lead":  {Voters: 5, Phase1: 3, Phase2: 3, Voting: 4, Databases: 5, Leaders: 4},
		"only 2 more regions may fail before writes stop, instead of 3: of 7 voting regions, 6 take part and 6 can lead": {Voters: 7, Phase1: 4, Phase2: 4, Voting: 6, Databases: 7, Leaders: 6},
		"writes wait, or stop when the present leader does: of 3 voting regions, 1 takes part and 1 can lead":            {Voters: 3, Phase1: 2, Phase2: 2, Voting: 1, Databases: 3, Leaders: 1},
	} {
		if f := q.Findings(); len(f) != 1 || f[0].GetProblem() != want {
			t.Errorf("%+v: got %v, want %q", q, f, want)
		}
	}
}

func TestOffset(t *testing.T) {
	// The other clock is 500 ahead. The request took 30, the answer 10.
	got := offsetOf(1000, 1530, 1040)
	if got != (Offset{Ahead: 510, Error: 21}) {
		t.Errorf("got %+v", got)
	}
	if got := got.From(Offset{Ahead: 10, Error: 4}); got != (Offset{Ahead: 500, Error: 25}) {
		t.Errorf("from another clock: %+v", got)
	}
}

func TestRates(t *testing.T) {
	// Readings, one minute apart, of a clock that is fast by the given parts per
	// million.
	read := func(ppm float64, minutes int, within time.Duration, process uint64) []reading {
		var all []reading
		for i := range minutes {
			at := time.Duration(i) * time.Minute
			all = append(all, reading{at: paxosgroup.Instant(at), process: process, boot: Offset{Ahead: time.Hour + time.Duration(ppm*float64(at)/1e6), Error: within}})
		}
		return all
	}
	for name, tc := range map[string]struct {
		readings []reading
		want     string
	}{
		"none":                        {nil, ""},
		"one":                         {read(5000, 1, 0, 1), ""},
		"tolerated":                   {read(900, 20, 0, 1), ""},
		"too fast":                    {read(1500, 20, 50*time.Millisecond, 1), "error r1 clock_rate"},
		"too slow":                    {read(-1500, 20, 50*time.Millisecond, 1), "error r1 clock_rate"},
		"perhaps":                     {read(1500, 3, 50*time.Millisecond, 1), ""},
		"the machine began once more": {append(read(0, 5, 0, 1), reading{at: paxosgroup.Instant(5 * time.Minute), process: 2}), ""},
	} {
		r := NewRates(1000)
		for _, now := range tc.readings {
			r.add("r2", now)
		}
		if got := told(r.Findings("r1")); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
		if n := len(r.readings["r2"]); n > ratesKept {
			t.Errorf("%s: %d readings are kept", name, n)
		}
	}
}

func TestUnexamined(t *testing.T) {
	for want, err := range map[string]error{
		"error r2 reachable":         status.Error(codes.Unavailable, "connection refused"),
		"warning r2 sidecar_version": status.Error(codes.Unimplemented, "unknown service"),
	} {
		r := Unexamined("r2", err)
		if got := told(r.GetFindings()); got != want || r.GetExamined() {
			t.Errorf("%v: got %q", err, got)
		}
	}
	if r := Unexamined("r2", errors.New("no address")); !strings.HasSuffix(r.GetFindings()[0].GetProblem(), "does not answer: no address") {
		t.Errorf("got %v", r)
	}
	if r := Unexamined("r2", context.DeadlineExceeded); !strings.HasSuffix(r.GetFindings()[0].GetProblem(), "timed out; it is stopped, or the network is cut") {
		t.Errorf("got %v", r)
	}
	for reason, fix := range map[string]string{
		"x509: certificate has expired or is not yet valid": "paxosctl cert renew --ca-dir ca r2/r2.crt",
		"x509: certificate signed by unknown authority":     "sha256sum /etc/quorate/ca.crt",
		"read tcp: read: connection reset by peer":          "systemctl status quorate",
		"remote error: tls: bad certificate":                "sha256sum /etc/quorate/ca.crt",
	} {
		r := Unexamined("r2", status.Error(codes.Unavailable, "authentication handshake failed: "+reason))
		if got := r.GetFindings()[0].GetFix(); !strings.HasPrefix(got, fix) {
			t.Errorf("%s: the fix is %q", reason, got)
		}
	}
}
