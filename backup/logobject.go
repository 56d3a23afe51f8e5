package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

// LogObject describes an object with the next piece of every shard's log.
type LogObject struct {
	Name  string
	Bytes int64
	Writer
	Written   time.Time
	Encrypted bool
	// Complete is a time such that every commit acknowledged before it is at or below the last
	// slots of the pieces. Zero: none is known.
	Complete time.Time
	Pieces   []Piece // one for each log, also if it has no new entry

	hash      string
	continues []string // see Archive.Continuing
}

type logHeader struct {
	Complete time.Time `json:"complete,omitzero"`
	Pieces   []Piece   `json:"pieces"`
}

// Piece describes the entries of one log in an object: those after After, up to Last.
type Piece struct {
	Group    paxosgroup.GroupID `json:"group"`
	Shard    string             `json:"shard"`
	After    paxosgroup.Slot    `json:"after"`
	Last     paxosgroup.Slot    `json:"last"`
	Base     []byte             `json:"base,omitempty"`    // at After, see paxosgroup.EncodeBase; nil in an empty piece
	Earliest time.Time          `json:"earliest,omitzero"` // of the times of its commits
	Latest   time.Time          `json:"latest,omitzero"`
	Follows  Link               `json:"follows,omitzero"` // at After; zero in an empty piece
	Link     Link               `json:"link,omitzero"`    // at Last
}

// End returns the last slots of the pieces.
func (o *LogObject) End() Cut {
	end := make(Cut, len(o.Pieces))
	for _, p := range o.Pieces {
		end[p.Group] = p.Last
	}
	return end
}

// Run is consecutive chosen entries of one log, or none.
type Run struct {
	Group   paxosgroup.GroupID
	Shard   string
	Base    paxosgroup.Base // at the slot before the first entry; without entries only that slot counts
	Follows Link            // at that slot
	Entries []paxosgroup.Delivered
}

func (r *Run) piece() (Piece, error) {
	p := Piece{Group: r.Group, Shard: r.Shard, After: r.Base.Slot, Last: r.Base.Slot, Link: r.Follows.Extended(r.Entries)}
	if len(r.Entries) > 0 {
		p.Base, p.Follows = paxosgroup.EncodeBase(r.Base), r.Follows
	}
	for _, d := range r.Entries {
		if p.Last++; d.Slot != p.Last {
			return p, fmt.Errorf("shard %s: slot %d is given instead of %d", r.Shard, d.Slot, p.Last)
		}
		at := CommitTime(d)
		if !at.IsZero() && (p.Earliest.IsZero() || at.Before(p.Earliest)) {
			p.Earliest = at
		}
		if at.After(p.Latest) {
			p.Latest = at
		}
	}
	return p, nil
}

// WriteLog stores one object. It needs a run for every log that the archive has ever had.
func (a *Archive) WriteLog(ctx context.Context, by Writer, complete time.Time, runs []Run) (LogObject, error) {
	h := &header{Log: &logHeader{Complete: complete.UTC()}}
	size := 0
	for i := range runs {
		p, err := runs[i].piece()
		if err != nil {
			return LogObject{}, err
		}
		h.Log.Pieces = append(h.Log.Pieces, p)
		for _, d := range runs[i].Entries {
			size += len(d.Entry.Payload) + 8
		}
	}
	raw := slices.Grow([]byte(nil), size)
	for i := range runs {
		raw = AppendEntries(raw, runs[i].Entries)
	}
	object, err := a.sealReadable(h, by, raw)
	if err != nil {
		return LogObject{}, err
	}
	o := a.logObjectOf(h, int64(len(object)))
	if err := o.checkPieces(); err != nil {
		return LogObject{}, fmt.Errorf("no restore would accept the object: %v", err)
	}
	return o, a.put(ctx, o.Name, object)
}

func (o *LogObject) checkPieces() error {
	if len(o.End()) != len(o.Pieces) || slices.ContainsFunc(o.Pieces, func(p Piece) bool { return p.Last < p.After }) {
		return damaged("its pieces contradict each other")
	}
	return nil
}

func (a *Archive) logObjectOf(h *header, bytes int64) LogObject {
	o := LogObject{
		continues: h.Continues,
		Bytes:     bytes, Writer: Writer{h.Cluster, h.Region}, Written: h.Written, Encrypted: h.Body.Encrypted,
		Complete: h.Log.Complete, Pieces: h.Log.Pieces, hash: h.hash,
	}
	o.Name = fmt.Sprintf("%s/log/%020d-%s-%s", a.clusterID, o.End().position(), h.Written.UTC().Format(nameTime), h.hash)
	return o
}

func (a *Archive) readLogHeader(ctx context.Context, listed store.Object) (LogObject, error) {
	h, err := a.header(ctx, listed.Name)
	if err != nil {
		return LogObject{}, err
	}
	if h.Log == nil {
		return LogObject{}, damaged("it is not a piece of the log")
	}
	o := a.logObjectOf(h, listed.Bytes)
	if o.Name != listed.Name {
		return o, damaged("it was written as %s", o.Name)
	}
	return o, o.checkPieces()
}

// list returns the objects in a directory of the archive, without unfinished ones.
func (a *Archive) list(ctx context.Context, dir string) ([]store.Object, error) {
	objects, err := a.store.List(ctx, a.clusterID+"/"+dir)
	return slices.DeleteFunc(objects, func(o store.Object) bool { return strings.Contains(o.Name, store.Unfinished) }), err
}

// Head returns the last object of the log that is intact, or nil, and the unusable ones after it.
func (a *Archive) Head(ctx context.Context) (*LogObject, []Problem, error) {
	listed, err := a.list(ctx, "log")
	if err != nil {
		return nil, nil, err
	}
	var problems []Problem
	for batch := 1; len(listed) > 0; batch = min(2*batch, 256) {
		rest := max(0, len(listed)-batch)
		objects, bad, err := readAll(ctx, a, listed[rest:], func(ctx context.Context, listed store.Object) (LogObject, error) {
			o, err := a.readLogHeader(ctx, listed)
			if err == nil {
				_, err = a.read(ctx, o.Name, o.hash, false)
			}
			return o, err
		})
		if err != nil {
			return nil, nil, err
		}
		var head *LogObject
		if problems = append(bad, problems...); len(objects) > 0 {
			head = &objects[len(objects)-1]
			problems = slices.DeleteFunc(problems, func(p Problem) bool { return p.Name < head.Name })
		}
		// Such an object may be intact, and then the log ends there.
		if i := slices.IndexFunc(problems, func(p Problem) bool { return errors.Is(p.Err, store.ErrUnreadable) }); i >= 0 {
			return nil, nil, problems[i].Err
		}
		if head != nil {
			return head, problems, nil
		}
		listed = listed[:rest]
	}
	return nil, problems, nil
}

// Others returns the last few intact objects of the log that a writer does not know, among those
// whose names come after a given one.
func (a *Archive) Others(ctx context.Context, after string, known map[string]bool) ([]LogObject, error) {
	const othersMax = 8
	listed, err := a.list(ctx, "log")
	if err != nil {
		return nil, err
	}
	listed = slices.DeleteFunc(listed, func(o store.Object) bool { return o.Name <= after || known[o.Name] })
	others, _, err := readAll(ctx, a, listed[max(0, len(listed)-othersMax):], a.readLogHeader)
	return others, err
}

// Has reports whether the store has an object of this cluster by that name.
func (a *Archive) Has(ctx context.Context, name string) (bool, error) {
	_, err := a.header(ctx, name)
	if unusable(err) && !errors.Is(err, store.ErrUnreadable) || errors.Is(err, store.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// Entries returns the entries of an object by their logs.
func (a *Archive) Entries(ctx context.Context, o LogObject) (map[paxosgroup.GroupID][]paxosgroup.Delivered, error) {
	raw, err := a.read(ctx, o.Name, o.hash, true)
	entries := make(map[paxosgroup.GroupID][]paxosgroup.Delivered)
	for _, p := range o.Pieces {
		if err == nil && p.Last > p.After {
			entries[p.Group], raw, err = DecodeEntries(raw, p.After, p.Last)
		}
	}
	if err == nil && len(raw) > 0 {
		err = damaged("it has more entries than its header says")
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", o.Name, err)
	}
	return entries, nil
}
