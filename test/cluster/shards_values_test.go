package cluster

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/test/skip"
)

var (
	valuesSeed   = flag.Uint64("values.seed", 1, "the seed of TestShardsKeepNoValueTwice")
	valuesRounds = flag.Int("values.rounds", 0, "how many folds and transfers it has; 0: as many as its class")
)

// waysToDraw are how a transaction gets and keeps a value. @ is the schema in which it writes, and # the sequence.
// A way with a query has not stored the value: its client reads that after the COMMIT.
var waysToDraw = []struct{ draw, query string }{
	{draw: "INSERT INTO @.kept VALUES ('#', nextval('#'))"},
	{draw: "SELECT nextval('#'); INSERT INTO @.kept VALUES ('#', lastval())"},
	{draw: "SAVEPOINT a; SELECT nextval('#'); ROLLBACK TO a; INSERT INTO @.kept VALUES ('#', currval('#'))"},
	{draw: "DO $$ BEGIN INSERT INTO @.kept VALUES ('#', nextval('#')); EXCEPTION WHEN division_by_zero THEN END $$"},
	{draw: "DECLARE held CURSOR WITH HOLD FOR SELECT nextval('#')", query: "FETCH held"},
	{draw: "INSERT INTO pg_temp.deferred VALUES ('#')", query: "SELECT currval('#')"}, // the last one
}

const deferredTrigger = `CREATE TEMP TABLE deferred (sequence text);
	CREATE FUNCTION pg_temp.draw() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM nextval(NEW.sequence); RETURN NULL; END';
	CREATE CONSTRAINT TRIGGER draw AFTER INSERT ON deferred INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pg_temp.draw()`

// distractions are what else a transaction does.
var distractions = []string{
	"SELECT", "SET CONSTRAINTS ALL IMMEDIATE", "SET CONSTRAINTS ALL DEFERRED", "SET LOCAL quorate.wrote = 'eu'; SET LOCAL quorate.wrote = ''",
	"SAVEPOINT b; INSERT INTO @.written DEFAULT VALUES; ROLLBACK TO b",
}

// drawers generates transactions in a cluster with the shards main and eu. It runs one step at a time, and so knows who leads.
type drawers struct {
	*Cluster
	t         *testing.T
	rand      *rand.Rand
	leaders   map[string]string // the region that takes the writes of each schema
	folded    bool
	preferred string // region of eu
	sequences []string
	sessions  map[string]*pgx.Conn // by region and number
	deferring bool                 // sessions have deferred triggers, after which every COMMIT is checked twice
	kept      map[string]int       // how often clients have got each value that no table has
	committed int
}

// TestShardsKeepNoValueTwice has transactions draw from the sequences of both shards, between folds and transfers. No two that
// commit may keep the same value. One that draws across shards must fail, and one that does not must commit.
func TestShardsKeepNoValueTwice(t *testing.T) {
	skip.Unless(t, skip.Generated)
	c := Start(t, Options{Regions: 3})
	main := c.Leader()
	d := &drawers{Cluster: c, t: t, rand: rand.New(rand.NewPCG(*valuesSeed, 0)), preferred: c.other(main),
		sessions: map[string]*pgx.Conn{}, kept: map[string]int{}}
	d.leaders = map[string]string{"public": main, "eu": d.preferred}
	for _, schema := range []string{"public", "eu"} {
		c.Exec(main, strings.ReplaceAll(`CREATE SCHEMA IF NOT EXISTS @; CREATE TABLE @.kept (sequence text, value bigint); CREATE TABLE @.written ();
			CREATE SEQUENCE @.plain; CREATE SEQUENCE @.cached CACHE 20; CREATE UNLOGGED TABLE @.unlogged (id bigserial)`, "@", schema))
		d.sequences = append(d.sequences, schema+".plain", schema+".cached", schema+".unlogged_id_seq")
	}
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", d.preferred)
	d.awaitGates()
	rounds := 40
	if skip.Brief() {
		rounds = 12
	}
	rounds = cmp.Or(*valuesRounds, rounds)
	t.Logf("replay: go test ./test/cluster -run '^%s$' -values.seed=%d -values.rounds=%d", t.Name(), *valuesSeed, rounds)
	for round := range rounds {
		d.deferring = round >= rounds/2
		for range 40 {
			d.transaction()
		}
		d.read()
		d.importSnapshot(round)
		d.move()
	}
	d.overtake()
	c.AwaitEqual()
	rows, _ := c.Connect(main).Query(t.Context(), "SELECT sequence || ' ' || value FROM (TABLE public.kept UNION ALL TABLE eu.kept) k")
	stored, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	for _, value := range stored {
		d.kept[value]++
	}
	repeated := map[string][]string{} // by sequence
	for kept, times := range d.kept {
		if sequence, value, _ := strings.Cut(kept, " "); times > 1 {
			repeated[sequence] = append(repeated[sequence], value)
		}
	}
	for sequence, values := range repeated {
		t.Errorf("%d values of %s are kept twice, such as %s", len(values), sequence, values[0])
	}
	t.Logf("%d generated transactions have committed, and %d values are kept", d.committed, len(d.kept))
}

func (d *drawers) pick(from ...string) string { return from[d.rand.IntN(len(from))] }

func (d *drawers) exec(conn *pgx.Conn, sql string) error {
	ctx, cancel := context.WithTimeout(d.t.Context(), time.Minute)
	defer cancel()
	_, err := conn.Exec(ctx, sql)
	return err
}

func (d *drawers) must(conn *pgx.Conn, sql string) {
	d.t.Helper()
	if err := d.exec(conn, sql); err != nil {
		d.t.Fatalf("%s: %v", sql, err)
	}
}

// fresh opens a session where a schema is written.
func (d *drawers) fresh(schema string) *pgx.Conn {
	conn := d.Connect(d.leaders[schema])
	d.must(conn, asOperator)
	return conn
}

// session returns one of the two sessions of a pool. It has all that earlier transactions have left in it, unless it was ended.
func (d *drawers) session(schema string, number int) *pgx.Conn {
	key := fmt.Sprint(d.leaders[schema], number)
	if d.sessions[key] == nil || d.exec(d.sessions[key], "CLOSE ALL") != nil {
		d.sessions[key] = d.fresh(schema)
	}
	conn := d.sessions[key]
	if notes := conn.PgConn().CustomData(); d.deferring && notes["deferring"] == nil {
		d.must(conn, deferredTrigger)
		notes["deferring"] = true
	}
	return conn
}

// crosses reports whether a sequence is in another log than a schema.
func (d *drawers) crosses(schema, sequence string) bool {
	return !d.folded && !strings.HasPrefix(sequence, schema+".")
}

func (d *drawers) transaction() {
	schema, sequence := d.pick("public", "eu"), d.pick(d.sequences...)
	conn, crosses := d.session(schema, d.rand.IntN(2)), d.crosses(schema, sequence)
	possible := len(waysToDraw)
	if !d.deferring {
		possible--
	}
	way := waysToDraw[d.rand.IntN(possible)]
	if d.rand.IntN(8) == 0 && strings.HasSuffix(sequence, "plain") {
		way.draw, way.query = "SELECT setval('#', nextval('#') + 5, false)", ""
		// A region that leads the sequence's shard would rightly set it back, and refuse only the later write in the other shard.
		if crosses && d.leaders["public"] != d.leaders["eu"] {
			way.draw = "SELECT setval('#', 1, false)"
		}
	}
	steps := []string{way.draw, "INSERT INTO @.written DEFAULT VALUES", d.pick(distractions...), d.pick(distractions...)}
	d.rand.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	end := d.pick("COMMIT", "COMMIT", "COMMIT", "ROLLBACK")
	fill := strings.NewReplacer("@", schema, "#", sequence).Replace
	sql := fill("BEGIN ISOLATION LEVEL " + d.pick("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE") + "; " + strings.Join(steps, "; ") + "; " + end)
	switch err := d.exec(conn, sql); {
	case err != nil && !crosses:
		d.t.Errorf("%s: %v", sql, err)
		fallthrough
	case err != nil:
		_ = d.exec(conn, "ROLLBACK") // the session may have been ended
	case end == "COMMIT" && crosses:
		d.t.Errorf("committed across shards: %s", sql)
	case end == "COMMIT":
		d.committed++
		if way.query != "" {
			var value int64
			if err := conn.QueryRow(d.t.Context(), fill(way.query), pgx.QueryExecModeSimpleProtocol).Scan(&value); err != nil {
				d.t.Fatalf("after %s: %v", sql, err)
			}
			d.kept[fmt.Sprint(sequence, " ", value)]++
		}
	}
}

// read has a writer read all sequences, and outlast several searches of the sidecar.
func (d *drawers) read() {
	schema := d.pick("public", "eu")
	conn := d.fresh(schema)
	defer conn.Close(d.t.Context())
	d.Eventually(time.Minute, "the sidecar has used up what the draws across shards have left", func(ctx context.Context) error {
		var left int
		if other := map[string]string{"public": "eu", "eu": "public"}[schema]; d.leaders[other] != d.leaders[schema] {
			if err := conn.QueryRow(ctx, "SELECT log_cnt FROM "+other+".plain").Scan(&left); err != nil || left > 0 {
				return errors.Join(err, fmt.Errorf("%d values", left))
			}
		}
		return nil
	})
	err := d.exec(conn, "INSERT INTO "+schema+".written DEFAULT VALUES; SELECT count(last_value) FROM pg_sequences; SELECT pg_sleep(0.4)")
	if pg, _ := errors.AsType[*pgconn.PgError](err); err != nil && (pg == nil || pg.Code != "40001") { // the sidecar may still have been at it
		d.t.Errorf("a writer of %s has read pg_sequences: %v", schema, err)
	}
}

// importSnapshot has a writer of eu draw from a sequence of main that its snapshot lacks, and its session knows.
func (d *drawers) importSnapshot(round int) {
	if d.folded || round%2 == 1 {
		return
	}
	exporter, conn, sequence := d.fresh("eu"), d.fresh("eu"), fmt.Sprint("public.newer_", round)
	defer exporter.Close(d.t.Context())
	defer conn.Close(d.t.Context())
	d.Exec(d.leaders["public"], "ALTER SEQUENCE public.cached CACHE 1") // or the statistics would acquit nobody
	defer d.Exec(d.leaders["public"], "ALTER SEQUENCE public.cached CACHE 20")
	d.awaitValue([]string{d.leaders["eu"]}, "the cache", "SELECT seqcache FROM pg_sequence WHERE seqrelid = 'public.cached'::regclass", 1)
	var snapshot string
	d.must(exporter, "BEGIN ISOLATION LEVEL REPEATABLE READ")
	if err := exporter.QueryRow(d.t.Context(), "SELECT pg_export_snapshot()").Scan(&snapshot); err != nil {
		d.t.Fatal(err)
	}
	d.Exec(d.leaders["public"], "CREATE SEQUENCE "+sequence)
	d.awaitValue([]string{d.leaders["eu"]}, "the new sequence", "SELECT count(to_regclass('"+sequence+"'))", 1)
	d.must(conn, "SELECT pg_sequence_parameters('"+sequence+"'::regclass), pg_stat_force_next_flush()")
	sql := fmt.Sprintf("BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '%s'; INSERT INTO eu.kept VALUES ('%s', nextval('%[2]s')); COMMIT", snapshot, sequence)
	if d.exec(conn, sql) == nil {
		d.t.Errorf("committed across shards: %s", sql)
	}
}

// overtake has the leaders hand out and store all values that other regions may have drawn: those behind the marks.
func (d *drawers) overtake() {
	for _, schema := range []string{"public", "eu"} {
		conn := d.fresh(schema)
		for _, sequence := range d.sequences {
			if strings.HasPrefix(sequence, schema+".") {
				d.must(conn, fmt.Sprintf("INSERT INTO %s.kept SELECT '%s', nextval('%[2]s') FROM generate_series(1, 3000)", schema, sequence))
			}
		}
		conn.Close(d.t.Context())
	}
}

// move changes who leads. Before that sessions draw across shards, and afterwards they store what they can.
func (d *drawers) move() {
	for _, schema := range []string{"public", "eu"} {
		for _, sequence := range d.sequences {
			if conn := d.session(schema, 0); d.crosses(schema, sequence) && strings.HasSuffix(sequence, "cached") {
				_ = d.exec(conn, "BEGIN; SELECT nextval('"+sequence+"'); ROLLBACK") // the session may be ended
			}
		}
	}
	others := d.without(d.leaders["public"])
	switch kind := d.rand.IntN(4); {
	case d.folded:
		d.overtake()
		d.Command("shard", "unfold", "eu")
		d.folded, d.leaders["eu"] = false, d.preferred
	case kind == 0:
		d.overtake()
		d.leaders["public"] = d.pick(others...)
		d.HandOver(d.leaders["public"])
	case kind == 1: // It would return to its preferred region at some moment.
		d.overtake()
		d.HandOverShard("eu", d.pick(d.without(d.preferred)...))
		d.HandOverShard("eu", d.preferred)
	default: // A writer of main has drawn from eu, and commits after the fold.
		conn, sequence := d.fresh("public"), d.pick(d.sequences[3:]...)
		defer conn.Close(d.t.Context())
		drawn := d.exec(conn, fmt.Sprintf("BEGIN; INSERT INTO public.kept VALUES ('%s', nextval('%[1]s'))", sequence))
		d.overtake()
		d.Command("shard", "fold", "eu")
		d.folded, d.leaders["eu"] = true, d.leaders["public"]
		if drawn == nil {
			_ = d.exec(conn, "COMMIT") // the stored values decide whether it may
		}
	}
	d.awaitGates()
	for _, schema := range []string{"public", "eu"} {
		for _, sequence := range d.sequences {
			if !d.crosses(schema, sequence) {
				d.must(d.session(schema, 0), fmt.Sprintf("INSERT INTO %s.kept VALUES ('%s', nextval('%[2]s'))", schema, sequence))
			}
		}
	}
}

// awaitGates returns when the expected regions take writes.
func (d *drawers) awaitGates() {
	for schema, shard := range map[string]string{"public": "main", "eu": "eu"} {
		d.awaitValue([]string{d.leaders[schema]}, "the gate of "+shard, "SELECT count(quorate.gate('"+shard+"'))", 1)
	}
}
