package archiver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"quorate/backup"
)

// lookEvery is the interval at which the log is listed for objects of other writers.
const lookEvery = time.Hour

var errOtherHistory = errors.New("the archive holds another history than this cluster's")

// watch is what a logWriter knows about the other writers of its archive.
type watch struct {
	at    time.Time        // of the last listing
	after backup.LogObject // the head at that time
	own   map[string]bool  // written since

	suspects []backup.LogObject // of others, behind the head, and not compared yet
	since    backup.LogObject   // the last head before them
}

func (w *logWriter) beginWatch() {
	w.watch.at, w.watch.after, w.watch.own = time.Now(), backup.LogObject{}, map[string]bool{}
	if w.head != nil {
		w.watch.after = *w.head
	}
}

// look finds objects that others have added. A deposed leader's are harmless, but a copy of the
// cluster may have begun to write at the same head.
func (w *logWriter) look(ctx context.Context, force bool) error {
	if !w.resumed || w.head == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, surveyWithin)
	defer cancel()
	if !w.continues { // an operator may have moved the archive away
		has, err := w.archive.Has(ctx, w.head.Name)
		if err != nil || !has {
			w.resumed = err != nil
			return err
		}
	}
	if !force && time.Since(w.watch.at) < lookEvery {
		return nil
	}
	others, err := w.archive.Others(ctx, w.watch.after.Name, w.watch.own)
	if err != nil {
		return err
	}
	if len(others) > 0 {
		w.resumed = others[len(others)-1].Name < w.head.Name
		if w.continues && len(w.watch.suspects) == 0 {
			w.watch.suspects, w.watch.since = others, w.watch.after
		}
	}
	w.beginWatch()
	return nil
}

// requireOwnHistory returns an error unless this cluster's logs continue the archive. The extents
// must have been taken after the objects were read, so that the same history cannot end before them.
func (w *logWriter) requireOwnHistory(ctx context.Context, extents []extent, incomplete error) error {
	ctx, cancel := context.WithTimeout(ctx, objectWithin)
	defer cancel()
	if !w.continues {
		if w.head != nil && w.head.Name == w.parted { // a later comparison may lack the entries, or the links
			return w.partedFor
		}
		if w.head != nil {
			if _, err := w.compare(ctx, w.head, extents, incomplete); errors.Is(err, errOtherHistory) {
				return w.part(ctx, err)
			} else if err != nil {
				return err
			}
		}
		w.continues = true
		w.onHead(w.head, w.skipped)
	}
	for ; len(w.watch.suspects) > 0 && w.head != nil; w.watch.suspects = w.watch.suspects[1:] {
		p, err := w.compare(ctx, &w.watch.suspects[0], extents, incomplete)
		if errors.Is(err, errOtherHistory) {
			hole := backup.Break{
				Kind: backup.Hole, Group: p.Group, Shard: p.Shard, After: w.watch.since.End()[p.Group], Last: w.head.End()[p.Group],
				Time: w.watch.since.Complete, Reason: "a copy of the cluster has written into its archive: give that copy another backup.store",
			}
			hole.Last = max(hole.Last, hole.After+1)
			if err = w.record(ctx, hole); err == nil {
				w.watch.suspects = nil
				return nil
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// part stops images and expiry, and leaves a note for a restore to the latest state.
func (w *logWriter) part(ctx context.Context, why error) error {
	if w.watch.suspects = nil; w.parted != w.head.Name {
		w.onHead(nil, nil)
		if w.archive.RecordParting(ctx, w.by, backup.Parting{Head: w.head.Name}) == nil { // or in the next round
			w.parted, w.partedFor = w.head.Name, why
		}
	}
	return why
}

// compare returns errOtherHistory, and the piece that shows it, unless an object ends where this
// cluster's logs have been.
func (w *logWriter) compare(ctx context.Context, o *backup.LogObject, extents []extent, incomplete error) (backup.Piece, error) {
	for _, p := range o.Pieces {
		i := slices.IndexFunc(extents, func(e extent) bool { return e.group == p.Group })
		var err error
		switch {
		case i < 0: // main's log makes the shards, so it shows whether this one is missing
		case extents[i].last >= p.Last:
			err = w.compareLink(ctx, p, extents[i])
		case extents[i].folded: // its log has no read index
		case incomplete != nil:
			err = incomplete
		default:
			err = fmt.Errorf("%w: it has shard %s up to slot %d, and the cluster had come only to slot %d", errOtherHistory, p.Shard, p.Last, extents[i].last)
		}
		if err != nil {
			return p, err
		}
	}
	return backup.Piece{}, nil
}

// compareLink computes the link of a piece from the cluster's entries. Where those are truncated, as in
// a shard that has been idle for long, there is nothing to compare. Other regions are asked only if the
// entries after the piece must come from them too.
func (w *logWriter) compareLink(ctx context.Context, p backup.Piece, e extent) error {
	if p.Link == (backup.Link{}) || p.Link.Commit <= e.base && e.base <= p.Last {
		return nil
	}
	var own backup.Link
	e.last = p.Last
	for after := p.Link.Commit - 1; after < p.Last; {
		run, err := w.logs.read(ctx, e, after, objectBytes)
		if err != nil {
			return fmt.Errorf("read shard %s: %w", e.shard, err)
		}
		if run.Base.Slot != after || len(run.Entries) == 0 {
			return nil
		}
		own, after = own.Extended(run.Entries), run.Entries[len(run.Entries)-1].Slot
	}
	if own != p.Link {
		return fmt.Errorf("%w: slot %d of shard %s, or an earlier one, is another there", errOtherHistory, p.Last, p.Shard)
	}
	return nil
}
