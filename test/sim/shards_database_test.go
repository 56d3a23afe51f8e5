package sim

import (
	"fmt"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// The shards of every run, by index. The group of a shard is its index plus one.
const (
	mainShard  = 0
	shardCount = 3
	noLog      = -1
)

var (
	shardNames  = [shardCount]string{"main", "eu", "us"}
	shardSchema = [shardCount]string{"public", "eu", "us"}
)

// sequenceMax makes the range short, so that marks are only 64 values ahead and are needed often.
const sequenceMax = 65_000

// transaction is one client's. The content of a shard is a chain: each commit refers to the one
// that it found in its database. Two writers at a time, or a writer that has missed a commit, fork it.
type transaction struct {
	id     int
	db     *database
	xid    uint64
	shard  int             // or rather the schema that began there, or that of a further database
	gate   int             // that it has passed
	log    int             // which its gate named; noLog if it only calls nextval
	named  paxosgroup.Slot // a slot of that log before the transaction, as in quorate.transaction_id
	first  int64           // the values that it has drawn from the shard's sequence
	last   int64
	ddl    bool          // it changes the schema, so that capture cannot tell its shard
	joined bool          // after it, a foreign key joins the shard with main
	replay time.Duration // how long other regions need to apply it

	placed  paxosgroup.Slot // the last fold or unfold of its shard that its database had recorded
	mixed   bool            // as its database was
	prev    *transaction
	depth   int       // in the chain
	highest int64     // value in the shard's serial column
	end     entry.LSN // 0 until it commits

	// In runs with keys.
	addsKey   bool
	unawaited bool         // its COMMIT does not wait, so others see it before it is effective
	parent    *transaction // which has added the key that it refers to

	// In runs with pieces.
	changes    []change // that were not rolled back
	savepoints []savepoint
	hasWAL     bool

	// In runs with outages.
	uncapturable bool      // the stream cannot pass it
	unfit        bool      // no other database can apply it
	adoption     *adoption // the last one before it began
	neverBefore  bool      // its outcome at the next one

	slot paxosgroup.Slot // in which it is effective

	ended, acknowledged, effective, undone bool
}

func (t *transaction) String() string {
	if t == nil {
		return "the empty state"
	}
	if t.database() != 0 {
		return fmt.Sprintf("transaction %d of r%d in further database %d", t.id, t.db.region, t.database())
	}
	return fmt.Sprintf("transaction %d of r%d in %s", t.id, t.db.region, shardNames[t.shard])
}

func (t *transaction) database() entry.Database { return databaseOf(t.shard) }

func (t *transaction) header() entry.Header {
	return entry.Header{Database: t.database(), Xid: t.xid, EndLSN: t.end, Changes: uint32(len(t.changes)), CommitTime: time.UnixMicro(int64(t.id)).UTC()}
}

func (t *transaction) schema() string {
	if t.ddl || t.database() != 0 {
		return ""
	}
	return shardSchema[t.shard]
}

// contains reports whether u is in the chain that ends with t.
func (t *transaction) contains(u *transaction) bool {
	for t != nil && u != nil && t.depth > u.depth {
		t = t.prev
	}
	return u == nil || t == u
}

// promotion is the database's record of the last opening of a log after another region's term.
type promotion struct {
	term    paxosgroup.Ballot
	horizon uint64
}

// database models one incarnation of a region's PostgreSQL, with what package catalog keeps in it.
// All of its WAL is durable.
type database struct {
	check       *shardCheck
	region      paxosgroup.ReplicaID
	incarnation paxosgroup.Incarnation
	down        bool
	blocked     bool // to clients
	mixed       bool // replay has written on top of a divergent commit, so that only a new database helps

	adoption *adoption // whose content it began with
	slotLost bool
	intact   bool // the server has run since a sidecar saw that it has all effective commits

	wal      []*transaction // record i ends at position 10(i+1); nil: a record without a commit
	nextXid  uint64
	sessions []*transaction // that are running, or wait in COMMIT

	changes    map[entry.LSN]change // those records of wal that precede a commit or a rollback, in runs with pieces
	rolledBack map[uint64]bool      // subtransactions

	replayedKeys map[entry.LSN]bool // those records of wal with which replay has added a key

	// By the number of a database of this server.
	slot      [databaseCount]entry.LSN       // of the replication slot: a stream begins here
	savedSlot [databaseCount]entry.LSN       // to which a crash sets it back
	origin    [databaseCount]paxosgroup.Slot // of replay in a further database; the first has progress

	// By shard.
	sequence [shardCount]int64
	lastMark [shardCount]int64
	gate     [shardCount]int // the log for which it is open
	closing  [shardCount]int // statements that wait to close it: no transaction passes them
	decided  [shardCount]paxosgroup.Slot

	// By schema.
	head    [schemaCount]*transaction
	owner   [schemaCount]int             // the shard whose fence it has
	moved   [schemaCount]paxosgroup.Slot // the last decision about a shard that it had or has
	locked  [schemaCount]bool            // its fence is being changed
	joining [schemaCount]arrival

	// By log.
	opening   [shardCount]promotion
	progress  [shardCount]paxosgroup.Slot // of replay
	image     [shardCount]paxosgroup.Slot // from which it was seeded
	published [shardCount]paxosgroup.Slot
	repaired  [shardCount]entry.LSN
	reader    [shardCount]bool            // a session's locks block replay
	unsettled [shardCount]bool            // a gate was opened since the database last settled
	stoppedAt [shardCount]paxosgroup.Slot // replay cannot pass it
}

func newDatabase(check *shardCheck, region paxosgroup.ReplicaID, number int) *database {
	db := &database{
		check: check, region: region, incarnation: paxosgroup.Incarnation(uint64(region)<<40 + uint64(number)),
		nextXid: 1, gate: [shardCount]int{noLog, noLog, noLog}, owner: [schemaCount]int{0, 1, 2},
		changes: map[entry.LSN]change{}, rolledBack: map[uint64]bool{}, replayedKeys: map[entry.LSN]bool{},
	}
	check.databases[db.incarnation] = db
	return db
}

const recordBytes = 10

func (db *database) write(t *transaction) entry.LSN {
	db.wal = append(db.wal, t)
	return db.walEnd()
}

// begin starts a transaction, which draws some values.
func (db *database) begin(t *transaction, values int64) {
	t.db, t.xid, t.placed, t.mixed = db, db.nextXid, db.moved[t.shard], db.mixed
	t.adoption = db.adoption
	db.nextXid++
	if t.log != noLog {
		t.named = db.published[t.log]
	}
	t.first, t.last = 1, 0 // none
	if t.database() == 0 {
		t.first = db.sequence[t.shard] + 1
		db.sequence[t.shard] += values
		t.last = db.sequence[t.shard]
	}
	db.sessions = append(db.sessions, t)
}

// commit writes the commit record. The session then waits for its confirmation.
func (db *database) commit(t *transaction) {
	if t.log == noLog {
		t.end = db.write(nil)
		return
	}
	t.prev, t.depth, t.highest = db.head[t.shard], 1, t.last
	if p := t.prev; p != nil {
		t.depth, t.highest = p.depth+1, max(p.highest, t.last)
		t.joined = t.joined || p.joined && !t.ddl
	}
	db.head[t.shard] = t
	if t.end = db.write(t); t.unawaited {
		db.terminate(func(other *transaction) bool { return other == t })
	}
}

// apply replays another region's commit.
func (db *database) apply(t *transaction) {
	db.check.replayed(db, t)
	db.check.hasParent(db, t)
	if db.head[t.shard] = t; t.addsKey {
		db.replayedKeys[db.write(nil)] = true
	}
}

// confirm releases the sessions of all databases that wait for a position up to lsn.
func (db *database) confirm(lsn entry.LSN) {
	db.slot[0] = max(db.slot[0], lsn)
	db.terminate(func(t *transaction) bool {
		if t.end == 0 || t.end > lsn {
			return false
		}
		db.check.acknowledge(t)
		return true
	})
}

// terminate ends sessions. What one has committed stays, and becomes visible.
func (db *database) terminate(which func(*transaction) bool) {
	db.sessions = slices.DeleteFunc(db.sessions, func(t *transaction) bool {
		if t.ended = which(t); t.ended && t.hasWAL && t.end == 0 {
			db.log(t, t.xid, nil)
		}
		return t.ended
	})
}

func (db *database) blockClients() {
	db.blocked = true
	db.terminate(func(*transaction) bool { return true })
}

// crash loses the sessions, the gates, and the newest positions of the replication slots.
func (db *database) crash() {
	db.down, db.intact, db.slot, db.gate = true, false, db.savedSlot, [shardCount]int{noLog, noLog, noLog}
	db.terminate(func(*transaction) bool { return true })
}

// visible returns the state of a shard that a query sees.
func (db *database) visible(shard int) *transaction {
	t := db.head[shard]
	for t != nil && t.db == db && !t.ended {
		t = t.prev
	}
	return t
}

// place is quorate.place_shard.
func (db *database) place(shard int, decided paxosgroup.Slot, schemas []string) {
	if db.decided[shard] == decided {
		return
	}
	db.decided[shard], db.opening[shard] = decided, promotion{}
	own(&db.owner, shard, schemas)
	for schema, a := range db.joining {
		if a.shard == shard && a.slot != 0 || db.owner[schema] == shard {
			db.joining[schema] = arrival{}
		}
	}
	for schema, owner := range db.owner {
		if owner == shard {
			db.moved[schema] = decided
		}
	}
}

func selects(in sequence.Schemas, shard int) bool {
	return (len(in.Only) == 0 || slices.Contains(in.Only, shardSchema[shard])) && !slices.Contains(in.Except, shardSchema[shard])
}

func (db *database) sample(at time.Time) sequence.Sample {
	sample := sequence.Sample{At: at, Whole: true}
	for shard, value := range db.sequence {
		sample.States = append(sample.States, sequence.State{
			OID: uint32(shard + 1), Schema: shardSchema[shard], Name: "id", Start: 1, Increment: 1, Min: 1, Max: sequenceMax, LastValue: max(value, 1), Called: value > 0,
		})
	}
	return sample
}

// applyMarks is sequence.Apply.
func (db *database) applyMarks(marks []entry.Mark) {
	for _, m := range marks {
		shard := slices.Index(shardSchema[:], m.Schema)
		db.check.markApplied(db, shard, m.Value)
		db.sequence[shard], db.lastMark[shard] = m.Value, m.Value
	}
}

// advanceSequences is sequence.Restore, after replay has called sequence.NoteStored.
func (db *database) advanceSequences(in sequence.Schemas) {
	for shard, head := range db.head[:shardCount] {
		if !selects(in, shard) {
			continue
		}
		db.sequence[shard] = max(db.sequence[shard], db.lastMark[shard])
		if head != nil {
			db.sequence[shard] = max(db.sequence[shard], head.highest)
		}
	}
}

// endDraws is catalog.EndDraws.
func (db *database) endDraws(of sequence.Schemas) {
	db.terminate(func(t *transaction) bool { return t.first <= t.last && selects(of, t.shard) })
}
