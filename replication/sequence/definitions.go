package sequence

import (
	"context"
	"math"
	"slices"
	"strconv"
	"time"
)

// The Sampler keeps the definitions of the sequences current without listing them all. A new sequence shows
// as a move of an unknown file. For every other change the WAL names the sequence or its schema, and the
// definition is read again when the transaction that has named it has ended.

const (
	// refreshEvery is how often the Sampler looks at such transactions although nobody reports a change, as in a follower.
	refreshEvery = time.Second
	// touchedMax bounds the objects that the Sampler remembers. Beyond it, all sequences are listed once.
	touchedMax = 200_000
	// anyRunning is a value of touched.unseen: the transactions that have begun by the next look.
	anyRunning = math.MaxUint64
)

// touched is what may differ between the catalogs and the Sampler's definitions.
type touched struct {
	objects map[uint32][]uint32 // OIDs, by the transaction or subtransaction that has changed them
	count   int                 // of these
	unseen  uint64              // a transaction with a lower id may have changed anything; 0: none has
}

func (t *touched) add(xid uint32, oids []uint32) {
	if t.count += len(oids); t.count > touchedMax {
		t.lose()
	} else if len(oids) > 0 {
		if t.objects == nil {
			t.objects = make(map[uint32][]uint32)
		}
		t.objects[xid] = append(t.objects[xid], oids...)
	}
}

// lose says that the changes of the transactions which have begun so far are not known.
func (t *touched) lose() { *t = touched{unseen: anyRunning} }

func (t *touched) any() bool { return t.unseen != 0 || len(t.objects) > 0 }

const (
	runningStatement = "quorate_running_transactions"
	rereadStatement  = "quorate_changed_sequences"

	// runningQuery returns the oldest transaction that runs, the id that comes next, and those of $1 that run. A
	// snapshot does not tell the next id, but age counts up to it.
	runningQuery = `SELECT pg_catalog.pg_snapshot_xmin(s), n.next, x
	FROM pg_catalog.pg_current_snapshot() s
	CROSS JOIN LATERAL (SELECT m::text::int8 + pg_catalog.age(m::xid) FROM pg_catalog.pg_snapshot_xmax(s) m) n (next)
	LEFT JOIN pg_catalog.unnest($1::pg_catalog.xid[]) x
		ON CASE WHEN pg_catalog.age(x) > 0 THEN pg_catalog.pg_xact_status((n.next - pg_catalog.age(x))::text::pg_catalog.xid8) = 'in progress' END`

	rereadQuery = listQuery + " AND c.oid = ANY ($1::pg_catalog.oid[])"
)

// refresh reads the definitions again that transactions which have ended may have changed. If the catalogs are
// locked, the Sampler stays stale, and uses what it knows until the next sample.
func (s *Sampler) refresh(ctx context.Context, sample *Sample) (err error) {
	s.refreshed = time.Now()
	if s.wal.touched.any() {
		err = s.refreshTouched(ctx, sample)
	}
	if s.stale = locked(err); s.stale {
		return nil
	}
	return err
}

func (s *Sampler) refreshTouched(ctx context.Context, sample *Sample) error {
	t := &s.wal.touched
	oldest, next, ended, err := s.ended(ctx)
	if err != nil {
		return err
	}
	if t.unseen == anyRunning {
		t.unseen = next
	}
	settles := t.unseen != 0 && oldest >= t.unseen
	all := settles || t.unseen != 0 && s.stale
	var changed []uint32
	for _, xid := range ended {
		for _, oid := range t.objects[xid] {
			if _, known := s.current[oid]; known {
				changed = append(changed, oid)
			}
			all = all || s.schemas[oid]
		}
	}
	if all {
		err = s.relist(ctx, sample)
	} else if len(changed) > 0 {
		slices.Sort(changed)
		err = s.reread(ctx, slices.Compact(changed), sample)
	}
	if err != nil {
		return err
	}
	for _, xid := range ended {
		t.count -= len(t.objects[xid])
		delete(t.objects, xid)
	}
	if settles {
		t.unseen = 0
	}
	return nil
}

// ended returns which of the transactions that have touched something have ended, beside the ids of runningQuery.
func (s *Sampler) ended(ctx context.Context) (oldest, next uint64, ended []uint32, err error) {
	for xid := range s.wal.touched.objects {
		ended = append(ended, xid)
	}
	r := s.conn.ExecPrepared(ctx, runningStatement, [][]byte{arrayOf(ended)}, nil, nil).Read()
	if r.Err != nil {
		return 0, 0, nil, r.Err
	}
	running := make(map[string]bool, len(r.Rows))
	for _, row := range r.Rows {
		running[string(row[2])] = true
	}
	if oldest, err = strconv.ParseUint(string(r.Rows[0][0]), 10, 64); err == nil {
		next, err = strconv.ParseUint(string(r.Rows[0][1]), 10, 64)
	}
	return oldest, next, slices.DeleteFunc(ended, func(xid uint32) bool { return running[strconv.FormatUint(uint64(xid), 10)] }), err
}

// relist reads all definitions again.
func (s *Sampler) relist(ctx context.Context, sample *Sample) error {
	list, err := definitions(s.conn.ExecPrepared(ctx, listStatement, nil, nil, nil).Read())
	if err != nil {
		return err
	}
	before := make(map[uint32]*definition, len(s.files))
	for _, d := range s.files {
		before[d.OID] = d
	}
	s.setFiles(list)
	s.report(before, list, sample)
	return nil
}

// reread reads the definitions of some known sequences again.
func (s *Sampler) reread(ctx context.Context, oids []uint32, sample *Sample) error {
	list, err := definitions(s.conn.ExecPrepared(ctx, rereadStatement, [][]byte{arrayOf(oids)}, nil, nil).Read())
	if err != nil {
		return err
	}
	before := make(map[uint32]*definition, len(oids))
	for _, oid := range oids {
		if d := s.files[s.current[oid]]; d != nil && d.OID == oid {
			before[oid] = d
			delete(s.files, d.File)
		}
		delete(s.current, oid)
	}
	for i := range list {
		s.addFile(&list[i])
	}
	s.report(before, list, sample)
	return nil
}

// report adds to a sample how definitions differ from the former ones. A sequence with a new name or new limits
// is added as if it had moved, so that it gets a new mark.
func (s *Sampler) report(before map[uint32]*definition, list []definition, sample *Sample) {
	for i := range list {
		d := &list[i]
		was, last := before[d.OID], s.last[d.OID]
		delete(before, d.OID)
		if was == nil || *was == *d || last.OID == 0 {
			continue
		}
		if was.Schema != d.Schema || was.Name != d.Name {
			sample.gone = append(sample.gone, name{was.Schema, was.Name})
		}
		state := d.state()
		state.LastValue, state.LogCount, state.Called, state.Locked = last.LastValue, last.LogCount, last.Called, last.Locked
		s.add(sample, state)
	}
	for oid, d := range before {
		delete(s.last, oid)
		delete(s.rests, oid)
		sample.gone = append(sample.gone, name{d.Schema, d.Name})
	}
}

// arrayOf returns the text of an array.
func arrayOf[N uint32 | uint64](numbers []N) []byte {
	text := []byte{'{'}
	for i, n := range numbers {
		if i > 0 {
			text = append(text, ',')
		}
		text = strconv.AppendUint(text, uint64(n), 10)
	}
	return append(text, '}')
}
