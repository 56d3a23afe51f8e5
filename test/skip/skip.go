// Package skip is the one way to leave a test out.
//
// A test's Class says which runs include it. A test that cannot run although its run includes it calls Because. That says
// NOT RUN, which the summary of each make target repeats. With CI=true the test fails instead, unless allowedInCI has the reason.
package skip

import (
	"fmt"
	"os"
	"testing"
)

// Reason is why a test does not run.
type Reason string

// The reasons. Those that allowedInCI lacks are faults of the machine that runs CI.
const (
	NotAsked       Reason = "it runs only on request"
	Subprocess     Reason = "another test runs it as a process"
	OtherVersion   Reason = "it is about another version of PostgreSQL"
	EarlierFailure Reason = "an earlier test has failed"
	NoThirdParty   Reason = "an extension from outside PostgreSQL is missing"
	NoServerOption Reason = "this PostgreSQL is built without an option"
	NoKernelOption Reason = "the kernel does not offer what it needs"

	NoRoot    Reason = "it needs root"
	NoProgram Reason = "a program is missing"
	NoHistory Reason = "this clone lacks a released commit"
)

var allowedInCI = map[Reason]bool{
	NotAsked:       true, // The detail names the target or the flag that runs it.
	Subprocess:     true, // The detail names that test.
	OtherVersion:   true, // The part "versions" has the others.
	EarlierFailure: true, // The run has failed already.
	NoThirdParty:   true, // Only some targets install pg_cron, PostGIS or pgvector, and not for every version.
	NoServerOption: true, // conda-forge builds PostgreSQL 16 without ICU and lz4.
	NoKernelOption: true, // No package brings loop devices, control groups or the scheduler's autogroups.
}

// Because ends the test without a result. The detail says what is missing, or how to run the test.
func Because(t testing.TB, reason Reason, detail string, args ...any) {
	t.Helper()
	why := fmt.Sprintf("%s: %s", reason, fmt.Sprintf(detail, args...))
	if os.Getenv("CI") == "true" && !allowedInCI[reason] {
		t.Fatalf("CI must run this test, but %s", why)
	} else {
		t.Skipf("NOT RUN: %s", why)
	}
}
