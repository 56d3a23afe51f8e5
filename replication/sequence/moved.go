package sequence

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	serverwal "quorate/replication/wal"
)

const (
	// lookEvery is the interval at which the catalogs are searched for the sequences of
	// waiting moves.
	lookEvery = 100 * time.Millisecond
	// waitingMax limits the number of waiting moves. If there are more, all sequences
	// are read.
	waitingMax = 100_000
)

// Reading one sequence takes as long as reading bytesEach of the WAL. If so much WAL
// was written since the last sample that reading all sequences is faster, for example
// by a bulk load, they are all read.
const (
	nearBytes = 16 << 20
	bytesEach = 16 << 10
)

const findStatement = "quorate_find_sequences"

// findQuery is listQuery for the files $2 in the tablespaces $1. With OFFSET each file is looked up by itself: a
// plan from when there were few sequences would go through all of them. The subqueries are as in visibleQuery.
const findQuery = `SELECT d.* FROM (SELECT DISTINCT pg_catalog.pg_filenode_relation(f.tablespace, f.node)::pg_catalog.oid
	FROM unnest((SELECT $1::oid[]), (SELECT $2::oid[])) AS f(tablespace, node)) r (id), LATERAL (` + listQuery + ` AND c.oid = r.id OFFSET 0) d`

// Moved samples the sequences that have moved since the last sample. It includes
// everything that was handed out with a record in the WAL that is on disk. Sequences
// that did not move cost nothing, however many there are. changed means that a
// change of the schema has become visible. If the WAL does not show
// what moved, all are read.
func (s *Sampler) Moved(ctx context.Context, changed bool) (Sample, error) {
	return s.MovedFor(ctx, serverwal.Need{}, changed)
}

// MovedFor is Moved, with the records that were on disk at the moment that need names.
func (s *Sampler) MovedFor(ctx context.Context, need serverwal.Need, changed bool) (Sample, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moved(ctx, need, changed)
}

func (s *Sampler) moved(ctx context.Context, need serverwal.Need, changed bool) (Sample, error) {
	if len(s.waiting) > waitingMax {
		s.follow, s.waiting = false, make(map[file]move)
	}
	if !s.follow || len(s.files) == 0 { // quick if there are none
		return s.sample(ctx)
	}
	sample := s.unreported
	sample.At, s.unreported = time.Now(), Sample{}
	s.stale = s.stale || changed
	moves, err := s.wal.moved(ctx, need, nearBytes+uint64(len(s.files))*bytesEach)
	if errors.Is(err, errWAL) {
		return s.sample(ctx)
	}
	if err == nil {
		err = s.place(ctx, moves, &sample)
	}
	if err != nil {
		s.follow = false // the part of the WAL that was read may be lost
		return Sample{}, fmt.Errorf("sample the sequences that moved: %w", err)
	}
	sample.Unknown = len(s.waiting) > 0
	return sample, nil
}

// place finds the sequences that moved, including those of waiting moves, and adds
// their state to the sample.
func (s *Sampler) place(ctx context.Context, moves []move, sample *Sample) error {
	changed := s.stale
	if changed || time.Since(s.refreshed) >= refreshEvery {
		if err := s.refresh(ctx, sample); err != nil {
			return err
		}
	}
	var unknown []file
	for _, m := range moves {
		if m.xid == 0 { // it may still be the file of the transaction that created it
			m.xid = s.waiting[m.file].xid
		}
		if s.waiting[m.file] = m; s.files[m.file] == nil {
			unknown = append(unknown, m.file)
		}
	}
	var err error
	switch {
	case time.Since(s.looked) > lookEvery:
		s.looked = time.Now()
		err = s.lookAgain(ctx, sample)
	case changed: // a new sequence may have become visible
		_, err = s.find(ctx, s.unknownFiles())
	default:
		_, err = s.find(ctx, unknown)
	}
	if err != nil {
		return err
	}
	for f, m := range s.waiting {
		if d := s.files[f]; d != nil {
			delete(s.waiting, f)
			state := d.state()
			state.LastValue, state.Called = m.value, m.called
			s.add(sample, state)
		}
	}
	return nil
}

// add adds a state to the sample, replacing an older one of the same sequence.
func (s *Sampler) add(sample *Sample, state State) {
	s.last[state.OID] = state
	if s.rests[state.OID] == AtMark {
		s.rests[state.OID] = LeftMark
	}
	if sample.at == nil {
		sample.at = make(map[uint32]int)
	}
	if i, ok := sample.at[state.OID]; ok {
		sample.States[i] = state
		return
	}
	sample.at[state.OID] = len(sample.States)
	sample.States = append(sample.States, state)
}

// unknownFiles lists the files of the waiting moves that belong to no known sequence.
func (s *Sampler) unknownFiles() (files []file) {
	for f := range s.waiting {
		if s.files[f] == nil {
			files = append(files, f)
		}
	}
	return files
}

// find adds the sequences to which files belong. If the catalogs are locked, it reports false and leaves the Sampler stale.
func (s *Sampler) find(ctx context.Context, files []file) (searched bool, err error) {
	if len(files) == 0 {
		return true, nil
	}
	var tablespaces, nodes []uint32
	for _, f := range files {
		tablespaces, nodes = append(tablespaces, f.tablespace), append(nodes, f.node)
	}
	list, err := definitions(s.conn.ExecPrepared(ctx, findStatement, [][]byte{arrayOf(tablespaces), arrayOf(nodes)}, nil, nil).Read())
	if locked(err) {
		s.stale = true
		return false, nil
	}
	for i := range list {
		s.addFile(&list[i])
	}
	return err == nil, err
}

// lookAgain searches for the sequences of all waiting moves, and forgets those whose
// transactions ended and left no sequence. It also reads the sequences that were locked
// before.
func (s *Sampler) lookAgain(ctx context.Context, sample *Sample) error {
	if unknown := s.unknownFiles(); len(unknown) > 0 {
		r := s.conn.ExecParams(ctx, "SELECT pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot())", nil, nil, nil, nil).Read()
		if r.Err != nil {
			return r.Err
		}
		running, err := strconv.ParseUint(string(r.Rows[0][0]), 10, 64)
		if err != nil {
			return err
		}
		searched, err := s.find(ctx, unknown)
		if err != nil {
			return err
		}
		for f, m := range s.waiting {
			if searched && s.files[f] == nil && m.xid != 0 && int32(m.xid-uint32(running)) < 0 {
				delete(s.waiting, f)
			}
		}
	}
	if !s.bounded {
		return nil
	}
	s.bounded = false
	for _, d := range s.files {
		if !s.last[d.OID].Locked {
			continue
		}
		state, exists, err := s.readOne(ctx, d)
		if err != nil {
			return err
		}
		if exists && !state.Locked {
			s.add(sample, state)
		}
		s.bounded = s.bounded || exists && state.Locked
	}
	return nil
}
