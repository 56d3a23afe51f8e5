package internals

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestTryWaitingCommit: the probe passes where COMMIT waits, fails if the row is not visible, and leaves no row.
func TestTryWaitingCommit(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "nobody"})
	if report, err := TryWaitingCommit(t.Context(), connectTo(server, "postgres")); err != nil || len(report) > 0 {
		t.Errorf("the probe does not pass: %v, %v", report, err)
	}
	anotherRow := waitingCommit("INSERT INTO pg_description VALUES (0, 0, 2, 'not the row that is read')")
	if report, err := try(t.Context(), connectTo(server, "postgres"), []probe{anotherRow}); err != nil || !report.Failed(WaitingCommit) {
		t.Errorf("the probe does not fail without its row: %v, %v", report, err)
	}
	var left bool
	if err := postgrestest.Connect(t, server, "postgres").QueryRow(t.Context(), "SELECT EXISTS (SELECT "+waitingRow+")").Scan(&left); err != nil || left {
		t.Errorf("the row is left: %t, %v", left, err)
	}
}

func TestWaitingCommitHasNoVerdictWithoutAWait(t *testing.T) {
	report, err := TryWaitingCommit(t.Context(), connectTo(shared.Server(t), "postgres"))
	if err != nil || report.Final() {
		t.Errorf("the probe has a verdict: %v, %v", report, err)
	}
}
