package replay

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/internals"
)

// captured is a pair whose replica has a publication and a replication slot, as a region does.
type captured struct {
	*pair
	slotName string
	session  *Session
	during   func() // runs at each schema change that is replayed
	rows     int    // of each table so far
	hides    bool   // the server has passed the probe, so that large batches are not published
}

func newCaptured(t *testing.T) *captured {
	c := &captured{pair: newPair(t), during: func() {}}
	c.origin, c.slotName = "quorate_0000000000000001_"+c.origin, fmt.Sprintf("quorate_%016x", crc32.ChecksumIEEE([]byte(c.destDB)))
	c.both("CREATE SCHEMA eu", "CREATE TABLE eu.t (id int PRIMARY KEY, n int)")
	postgrestest.Exec(t, c.target, "CREATE PUBLICATION quorate FOR ALL TABLES")
	c.makeSlot(c.slotName)
	decoding, err := internals.TryDecoding(t.Context(), func(ctx context.Context) (*pgx.Conn, error) {
		return pgx.Connect(ctx, c.server.DSN("postgres"))
	})
	if err != nil {
		t.Fatal(err)
	}
	c.hides = decoding.Unpublishes
	c.session = c.connectAs(c.origin)
	return c
}

func (c *captured) makeSlot(name string) {
	postgrestest.Exec(c.t, c.target, fmt.Sprintf("SELECT pg_create_logical_replication_slot('%s', 'pgoutput', true)", name))
}

func (c *captured) connectAs(origin string) *Session {
	cfg := c.config()
	cfg.Origin, cfg.Publication = origin, "quorate"
	cfg.MayUnpublish = func() bool { return c.hides }
	cfg.DDL = func(context.Context, *pgx.Conn, []byte) error { c.during(); return nil }
	s, err := Connect(c.t.Context(), cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(s.Close)
	return s
}

// large returns a large transaction that inserts rows, is interrupted by during, and updates and deletes some.
func (c *captured) large() []Transaction {
	from := c.rows + 1
	c.rows += largeChanges
	c.do("BEGIN", fmt.Sprintf("INSERT INTO eu.t SELECT generate_series(%d, %d), 0", from, c.rows),
		fmt.Sprintf("SELECT pg_logical_emit_message(true, '%s', '')", entry.DDLPrefix),
		fmt.Sprint("UPDATE eu.t SET n = 1 WHERE id = ", from), fmt.Sprint("DELETE FROM eu.t WHERE id = ", c.rows), "COMMIT")
	return c.transactions()
}

// sent returns how many inserts, updates and deletes a slot has sent since the last call.
func (c *captured) sent(slot string) int {
	postgrestest.Exec(c.t, c.target, "SELECT pg_logical_emit_message(true, 'flush', '')") // replay does not
	return one[int](c.t, c.target, `SELECT count(*) FROM pg_logical_slot_get_binary_changes($1, NULL, NULL, 'proto_version', '1', 'publication_names', 'quorate')
		WHERE chr(get_byte(data, 0)) IN ('I', 'U', 'D')`, slot)
}

// unhidden returns how many rows the server sends of a large batch that has the publication to itself.
func (c *captured) unhidden() int {
	if c.hides {
		return 0
	}
	return largeChanges + 2
}

// counter is a capture.Handler that notes how many changes each local commit has.
type counter struct{ changes []int }

func (*counter) Begin(capture.Begin) capture.Disposition    { return capture.Digest }
func (*counter) Entry(context.Context, entry.Payload) error { return nil }
func (*counter) Position(context.Context, entry.LSN) error  { return nil }
func (*counter) Drained(context.Context) error              { return nil }

func (c *counter) Digest(_ context.Context, h entry.Header) error {
	c.changes = append(c.changes, int(h.Changes))
	return nil
}

// The server sends no row of a large batch, and all rows of those that commit before, during and after it: in the
// same table, and also under an origin. A repair still learns that replay has written in the schema.
func TestLargeBatchIsNotPublished(t *testing.T) {
	c := newCaptured(t)
	write := func(conn *pgx.Conn, id int) {
		postgrestest.Exec(t, conn, fmt.Sprintf("INSERT INTO eu.t VALUES (%d, 0); UPDATE eu.t SET n = 1 WHERE id = %[1]d; DELETE FROM eu.t WHERE id = %[1]d", id))
	}
	spanning, foreign := postgrestest.Connect(t, c.server, c.destDB), postgrestest.Connect(t, c.server, c.destDB)
	postgrestest.Exec(t, foreign, "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('of_"+c.destDB+"')", "SELECT pg_replication_origin_session_setup('of_"+c.destDB+"')")
	postgrestest.Exec(t, spanning, "BEGIN")
	write(spanning, -1)
	write(c.target, -2)
	c.during = func() {
		write(c.target, -3)
		write(spanning, -4)
	}
	c.apply(c.session, c.large())
	write(spanning, -5)
	postgrestest.Exec(t, spanning, "COMMIT")
	write(foreign, -6)
	c.same("eu.t")

	var local counter
	var replayed []string
	err := capture.Peek(t.Context(), c.target, capture.Config{ReplicationSlot: c.slotName, Publication: "quorate", Handler: &local},
		func(schema string, _ bool) { replayed = append(replayed, schema) })
	if want := []int{3, 3, 9, 3}; err != nil || !slices.Equal(local.changes, want) {
		t.Errorf("local commits have %v changes, want %v: %v", local.changes, want, err)
	}
	if !slices.Equal(replayed, []string{"eu"}) {
		t.Errorf("replay is seen to have written in schemas %q, want eu", replayed)
	}
	if n := c.sent(c.slotName); n != 18+c.unhidden() {
		t.Errorf("the server sends %d rows, want the 18 of local commits and %d of the batch", n, c.unhidden())
	}
}

func TestFailedBatchLeavesThePublication(t *testing.T) {
	c := newCaptured(t)
	postgrestest.Exec(t, c.target, fmt.Sprintf("INSERT INTO eu.t VALUES (%d, 0)", largeChanges))
	if err := c.session.Apply(t.Context(), c.large()); err == nil {
		t.Fatal("a key was inserted twice")
	}
	postgrestest.Exec(t, c.target, "DELETE FROM eu.t")
	if n := c.sent(c.slotName); n != 2 {
		t.Errorf("the server sends %d of 2 local rows", n)
	}
}

// Replay of one shard does not wait for that of another.
func TestTwoLargeBatchesAtOnce(t *testing.T) {
	c := newCaptured(t)
	first, second, other := c.large(), c.large(), c.connectAs(c.origin+"_2")
	c.during = func() {
		c.during = func() {}
		c.apply(other, second)
	}
	c.apply(c.session, first)
	c.same("eu.t")
	if n := c.sent(c.slotName); n != largeChanges+2+c.unhidden() || other.retries.Load() > 0 {
		t.Errorf("the server sends %d rows, want the %d of the second batch, which was repeated %d times", n, largeChanges+2, other.retries.Load())
	}
}

func TestOtherSlotsGetLargeBatches(t *testing.T) {
	c := newCaptured(t)
	c.makeSlot("of_" + c.destDB)
	c.apply(c.session, c.large())
	if n := c.sent("of_" + c.destDB); n != largeChanges+2 {
		t.Errorf("a slot that reads the same publication gets %d of %d rows", n, largeChanges+2)
	}
}

// What was turned off by hand stays so: the sidecar must find that the publication was changed.
func TestChangedPublicationIsNotRestored(t *testing.T) {
	c := newCaptured(t)
	postgrestest.Exec(t, c.target, "ALTER PUBLICATION quorate SET (publish = 'insert, update, truncate')")
	c.apply(c.session, c.large())
	if one[bool](t, c.target, "SELECT pubdelete FROM pg_publication") {
		t.Error("deletes are published again")
	}
}
