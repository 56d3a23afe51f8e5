package archiver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
)

const (
	// objectBytes is the payload at which an object is full.
	objectBytes = 16 << 20
	// idleEvery is the interval between the objects of an idle cluster, which only say that it was idle.
	idleEvery = time.Hour
	// objectWithin bounds the work for one header or note, and surveyWithin that for reading many headers.
	objectWithin = 2 * time.Minute
	surveyWithin = 15 * time.Minute
	// writeWithin lets a link of 100 kbit/s carry objectBytes. It is for a file system that hangs: S3 and other regions
	// are given up as soon as they fall silent.
	writeWithin = 30 * time.Minute
)

// extent is the chosen slots that this region has of one log: those after base, up to last.
type extent struct {
	group      paxosgroup.GroupID
	shard      string
	base, last paxosgroup.Slot
	folded     bool
}

// logs is where a logWriter gets entries.
type logs interface {
	// extents lists all logs. Unless it returns an error too, they hold every commit that was
	// acknowledged before the call.
	extents(ctx context.Context) ([]extent, error)
	// read returns entries after a slot, up to e.last and about maxBytes. If no region has the next
	// slot, the run begins later, and may be empty.
	read(ctx context.Context, e extent, after paxosgroup.Slot, maxBytes int) (backup.Run, error)
}

// logWriter extends the archived log. One goroutine at a time uses it.
type logWriter struct {
	archive  *backup.Archive
	by       backup.Writer
	logs     logs
	replaced cluster.DiscontinuityFile
	// Told about every object after which the archive continues, and about every break.
	onHead  func(head *backup.LogObject, skipped []backup.Problem)
	onBreak func(b backup.Break, expected bool)

	resumed   bool
	continues bool   // head is known to be of this cluster's history
	parted    string // the head about which a note says that it is not
	partedFor error  // the reason
	watch     watch
	head      *backup.LogObject // nil: the archive is empty
	skipped   []backup.Problem  // unusable objects that claim to follow head
	unsettled bool              // head.Complete was not taken for the entries of head
}

// round stores what is chosen, and returns a time before which every acknowledged commit is in the
// store. With force the store records that time even if nothing has happened.
func (w *logWriter) round(ctx context.Context, force bool) (time.Time, error) {
	if force && len(w.skipped) > 0 { // an operator may have deleted them
		w.resumed = false
	}
	if err := w.look(ctx, force); err != nil {
		return time.Time{}, err
	}
	if err := w.resume(ctx); err != nil {
		return time.Time{}, err
	}
	begun := time.Now()
	extents, incomplete := w.logs.extents(ctx)
	if err := w.requireOwnHistory(ctx, extents, incomplete); err != nil {
		return time.Time{}, err
	}
	if err := w.recordDiscontinuity(ctx, extents); err != nil {
		return time.Time{}, err
	}
	for {
		due := incomplete == nil && (force || w.unsettled || w.head == nil || time.Since(w.head.Written) >= idleEvery || backup.Later(w.head.Written, time.Now()))
		if !due && !w.lacks(extents) {
			break
		}
		complete := begun
		if incomplete != nil {
			complete = time.Time{}
		}
		reached, err := w.writeObject(ctx, extents, complete)
		if err != nil {
			return time.Time{}, err
		}
		if reached {
			break
		}
	}
	if incomplete != nil {
		return time.Time{}, incomplete
	}
	return begun, nil
}

// resume finds out where the archive ends, unless that is known.
func (w *logWriter) resume(ctx context.Context) (err error) {
	if w.resumed {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, surveyWithin)
	defer cancel()
	if w.head, w.skipped, err = w.archive.Head(ctx); err != nil {
		return err
	}
	w.resumed, w.continues, w.unsettled = true, false, true
	w.beginWatch()
	return nil
}

func (w *logWriter) lacks(extents []extent) bool {
	if w.head == nil {
		return true
	}
	end := w.head.End()
	return slices.ContainsFunc(extents, func(e extent) bool { return e.last > end[e.group] })
}

// writeObject stores the next object, and reports whether that reaches the end of the extents. If
// so, it is complete up to the given time, unless that is zero.
func (w *logWriter) writeObject(ctx context.Context, extents []extent, complete time.Time) (reached bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, writeWithin)
	defer cancel()
	var previous backup.LogObject
	if w.head != nil {
		previous = *w.head
		// A store that was emptied or exchanged would otherwise get a log with a silent gap.
		if has, err := w.archive.Has(ctx, previous.Name); err != nil {
			return false, err
		} else if !has {
			w.resumed = false
			return false, fmt.Errorf("%s, which was stored, is gone or damaged", previous.Name)
		}
	}
	var runs []backup.Run
	for _, p := range previous.Pieces { // such a log has not started in this region yet
		if !slices.ContainsFunc(extents, func(e extent) bool { return e.group == p.Group }) {
			runs = append(runs, backup.Run{Group: p.Group, Shard: p.Shard, Base: paxosgroup.Base{Slot: p.Last}})
		}
	}
	end, room := previous.End(), objectBytes
	reached = true
	for _, e := range extents {
		run := backup.Run{Group: e.group, Shard: e.shard, Base: paxosgroup.Base{Slot: end[e.group]}}
		if w.head == nil {
			run.Base.Slot = e.base // the first image will hold what was truncated before
		}
		if run.Base.Slot < e.last && room > 0 {
			if run, err = w.logs.read(ctx, e, run.Base.Slot, room); err != nil {
				return false, fmt.Errorf("read shard %s: %w", e.shard, err)
			}
		}
		if run.Base.Slot > end[e.group] {
			gap := backup.Break{
				Kind: backup.Gap, Group: e.group, Shard: e.shard, After: end[e.group], Last: run.Base.Slot, Time: previous.Complete,
				Reason: "they were truncated before they could be stored",
			}
			if err := w.record(ctx, gap); err != nil {
				return false, err
			}
		}
		room -= sizeOf(run.Entries)
		reached = reached && run.Base.Slot+paxosgroup.Slot(len(run.Entries)) >= e.last
		runs = append(runs, run)
	}
	for _, p := range previous.Pieces {
		if i := slices.IndexFunc(runs, func(r backup.Run) bool { return r.Group == p.Group && r.Base.Slot == p.Last }); i >= 0 {
			runs[i].Follows = p.Link
		}
	}
	slices.SortFunc(runs, func(a, b backup.Run) int { return cmp.Compare(a.Group, b.Group) })
	settled := reached && !complete.IsZero()
	if !settled {
		complete = previous.Complete
	}
	o, err := w.archive.WriteLog(ctx, w.by, complete, runs)
	if err != nil {
		return false, err
	}
	w.head, w.unsettled, w.watch.own[o.Name] = &o, !settled, true
	// Those that it has passed are written again. The others' names come later.
	for len(w.skipped) > 0 && w.skipped[0].Name < o.Name {
		w.skipped = w.skipped[1:]
	}
	w.onHead(w.head, w.skipped)
	return reached, nil
}

// sizeOf returns about the memory that entries take.
func sizeOf(entries []paxosgroup.Delivered) (bytes int) {
	for i := range entries {
		bytes += len(entries[i].Entry.Payload) + 64
	}
	return bytes
}

// recordDiscontinuity stores the holes of a database that was replaced. All that is archived is
// of the former database, because this precedes every object. A new term follows in each log that
// orders commits, so the next image is past them.
func (w *logWriter) recordDiscontinuity(ctx context.Context, extents []extent) error {
	ctx, cancel := context.WithTimeout(ctx, objectWithin)
	defer cancel()
	return w.replaced.Resolve(func(chosen cluster.FormerSlots) error {
		if w.head == nil {
			return nil
		}
		end := w.head.End()
		for _, e := range extents {
			if e.folded {
				continue
			}
			after := max(chosen[e.group], end[e.group])
			hole := backup.Break{
				Kind: backup.Hole, Group: e.group, Shard: e.shard, After: after, Last: after + 1, Time: w.head.Complete,
				Replaced: true, Reason: "the cluster's only database was replaced",
			}
			if err := w.record(ctx, hole); err != nil {
				return err
			}
		}
		return nil
	})
}

func (w *logWriter) record(ctx context.Context, b backup.Break) error {
	if err := w.archive.RecordBreak(ctx, w.by, b); err != nil {
		return err
	}
	w.onBreak(b, w.head == nil)
	return nil
}
