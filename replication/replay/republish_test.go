package replay

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/capture"
)

// pgoutput remembers what it publishes of a table from the first row on. If that row is one of a
// large batch, the local commits behind the batch must be sent all the same.
func TestTableFirstMetInALargeBatchIsPublishedAfterwards(t *testing.T) {
	c := newCaptured(t)
	c.apply(c.session, c.large())
	postgrestest.Exec(t, c.target, "INSERT INTO eu.t VALUES (-1, 0); UPDATE eu.t SET n = 1 WHERE id = -1; DELETE FROM eu.t WHERE id = -1")
	var local counter
	err := capture.Peek(t.Context(), c.target, capture.Config{ReplicationSlot: c.slotName, Publication: "quorate", Handler: &local}, func(string, bool) {})
	if err != nil || len(local.changes) != 1 || local.changes[0] != 3 {
		t.Errorf("local commits have %v changes, want one with 3: %v", local.changes, err)
	}
}
