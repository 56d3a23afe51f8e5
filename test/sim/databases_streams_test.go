package sim

import (
	"slices"
	"time"

	"quorate/replication/capture"
	"quorate/replication/entry"
)

// merger stands in for capture.Merger and database.Streams. It performs what capture.Order decides.
type merger struct {
	sc      *sidecar
	order   capture.Order
	streams []*task // by database
	busy    bool    // a stream is passing a commit on
	broken  bool    // a stream has ended, so all must begin again
}

// runStreams runs one stream for each database, until they must begin again.
func (sc *sidecar) runStreams(t *task) {
	c, slot := sc.r.c, sc.db.slot
	m := &merger{sc: sc, streams: make([]*task, 1+c.plan.further)}
	m.join(0, 0)
	for id := entry.Database(1); int(id) <= c.plan.further; id++ {
		m.join(id, slot[id])
		if slot[id] < slot[0] {
			c.check.did["streams begun before the first"]++
		} else if slot[id] > slot[0] {
			c.check.did["streams begun behind the first"]++
		}
	}
	disturbing := sc.tasks.spawn(m.disturb)
	defer func() {
		disturbing.kill()
		for _, stream := range m.streams {
			stream.kill()
		}
	}()
	t.await(func() bool { return !m.busy && (m.broken || sc.restarting()) })
}

func (m *merger) join(id entry.Database, since entry.LSN) {
	m.order.Join(id, since)
	m.streams[id] = m.sc.tasks.spawn(func(t *task) { m.stream(t, id) })
}

// stream reads the whole WAL at a pace of its own, and passes on the commits of one database.
func (m *merger) stream(t *task, id entry.Database) {
	sc, db, c := m.sc, m.sc.db, m.sc.r.c
	for next := int(db.slot[id] / recordBytes); ; {
		m.order.Reach(id, entry.LSN(next*recordBytes))
		m.advance()
		t.await(func() bool { return next < len(db.wal) })
		if c.w.rng.IntN(20) == 0 {
			t.sleep(c.w.random(c.plan.streamLag))
		}
		sc.query(t, "")
		for end := len(db.wal); next < end; next++ {
			if tx := db.wal[next]; tx != nil && tx.database() == id {
				m.pass(t, tx)
			}
		}
		if c.w.rng.IntN(4) == 0 { // A further stream repeats the first one's confirmation only now and then.
			db.slot[id] = max(db.slot[id], db.slot[0])
		}
	}
}

// pass hands a commit to the ledger when its turn has come.
func (m *merger) pass(t *task, tx *transaction) {
	id := tx.database()
	if !m.order.Hold(id, tx.end-recordBytes) {
		m.broken = true
	} else if !m.order.MayPass(id) {
		m.sc.r.c.reach(m.sc.r, "held behind a stream")
	}
	t.await(func() bool { return !m.broken && !m.busy && m.order.MayPass(id) })
	m.busy = true
	m.sc.receive(t, tx, tx.end)
	m.busy = false
	m.order.Pass(id, tx.end)
	m.advance()
}

// advance tells the ledger how far all streams are, unless one is passing a commit on and will do so.
func (m *merger) advance() {
	if m.busy {
		return
	}
	if lsn := m.order.Advance(); lsn != 0 {
		m.sc.receive(nil, nil, lsn)
	}
	m.sc.confirm()
}

// disturb breaks a stream now and then, or has a leader release a database.
func (m *merger) disturb(t *task) {
	c := m.sc.r.c
	for t.sleep(c.w.random(time.Second)); !c.quiet; t.sleep(c.w.random(time.Second)) {
		if c.w.rng.IntN(4) == 0 {
			c.check.did["streams broken"]++
			m.broken = true
		} else if m.sc.shards[mainShard].open {
			m.release(t, entry.Database(1+c.w.rng.IntN(c.plan.further)))
		}
	}
}

// release is database.Set.Release for a command that leaves the database as it is. Its stream ends and begins
// again while the others go on.
func (m *merger) release(t *task, id entry.Database) {
	sc, db, c := m.sc, m.sc.db, m.sc.r.c
	db.locked[schemaOf(id)] = true
	defer func() { db.locked[schemaOf(id)] = false }()
	err := t.unless(t.deadline(drainWithin), func() error {
		t.await(func() bool {
			return !slices.ContainsFunc(db.sessions, func(tx *transaction) bool { return tx.database() == id })
		})
		sc.shards[mainShard].drain(t)
		return nil
	})
	if err != nil {
		return
	}
	m.streams[id].kill()
	m.order.Leave(id)
	m.advance()
	sc.query(t, "released")
	t.sleep(c.w.random(100 * ms))
	since := sc.nudge(t)
	db.slot[id], db.savedSlot[id] = since, since
	sc.query(t, "")
	m.join(id, since)
	c.check.did["streams joined"]++
}
