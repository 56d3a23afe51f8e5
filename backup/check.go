package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

// Report is the result of Check.
type Report struct {
	Images     int
	LogObjects int
	Bytes      int64
	Decoded    bool      // the log was decrypted, and compared where objects overlap
	OtherKeys  int       // objects of the log that were not, because they are encrypted for other keys
	Abandoned  error     // see Notes.Abandoned
	Problems   []Problem // objects that cannot be used
	Breaks     []Break   // ahead of some image
	Lost       []Break   // gaps among them that no region has recorded: the store has lost objects
	Current    bool      // no break is ahead of the newest image
	Ranges     []Range
	Misdated   []string // times that contradict the order of the archive
}

// checksMax bounds how often Check starts over.
const checksMax = 3

var errAllExpired = errors.New("all images have expired while they were checked: raise backup.keep")

// Check reads the whole archive, and checks checksums, signatures, continuity and links. If it has the
// private key, or needs none, it also decodes the log and compares objects that overlap.
// It leaves out the images that expire meanwhile, and starts over if none is left.
func (a *Archive) Check(ctx context.Context) (r Report, err error) {
	for range checksMax {
		if r, err = a.check(ctx); !errors.Is(err, errAllExpired) {
			break
		}
	}
	return r, err
}

func (a *Archive) check(ctx context.Context) (Report, error) {
	var r Report
	before, err := a.list(ctx, "images")
	if err != nil {
		return r, err
	}
	listed, problems, err := a.Images(ctx)
	if err != nil {
		return r, err
	}
	r.Problems = problems
	var images []Image
	for _, img := range listed {
		if problems, err = a.checkParts(ctx, img); err != nil {
			return r, err
		}
		if r.Problems = append(r.Problems, problems...); len(problems) == 0 {
			images = append(images, img)
		}
	}
	notes, problems, err := a.Notes(ctx)
	if err != nil {
		return r, err
	}
	r.Problems = append(r.Problems, problems...)
	l, disputed, err := a.checkLog(ctx, &r, images)
	if err != nil {
		return r, err
	}
	// An expiry deletes the manifests first. So it has deleted nothing that an image needs which is listed now.
	now, err := a.list(ctx, "images")
	if err != nil {
		return r, err
	}
	images = slices.DeleteFunc(images, func(img Image) bool { return !isListed(now, a.manifestName(img.ID)) })
	r.Problems = slices.DeleteFunc(r.Problems, func(p Problem) bool {
		return errors.Is(p.Err, store.ErrNotFound) && !isListed(now, path.Dir(p.Name)+"/manifest")
	})
	if len(images) == 0 && slices.ContainsFunc(now, func(o store.Object) bool { return path.Base(o.Name) == "manifest" && !isListed(before, o.Name) }) {
		return r, errAllExpired
	}
	for _, img := range images {
		r.Bytes += img.Bytes
	}
	r.Images, r.LogObjects = len(images), len(l.Objects)
	r.Misdated = append(MisdatedImages(images, a.now()), misdatedCommits(l.Objects)...)
	r.Abandoned = notes.Abandoned(l)
	if len(images) == 0 {
		return r, nil
	}
	lowest := images[0].Needs()
	for i := range images {
		cut := images[i].Needs()
		for group := range lowest {
			lowest[group] = min(lowest[group], cut[group])
		}
	}
	r.Breaks = l.Gaps(lowest)
	for _, gap := range r.Breaks {
		if !slices.ContainsFunc(notes.Breaks, func(b Break) bool {
			return b.Kind == Gap && b.Group == gap.Group && b.After < gap.Last && gap.After < b.Last
		}) {
			r.Lost = append(r.Lost, gap)
		}
	}
	for _, b := range slices.Concat(notes.Breaks, disputed) {
		if b.Kind == Hole && b.Ahead(lowest) {
			r.Breaks = append(r.Breaks, b)
		}
	}
	r.Current = !slices.ContainsFunc(r.Breaks, images[len(images)-1].Meets)
	var complete time.Time
	for _, o := range l.Objects {
		if o.Complete.After(complete) {
			complete = o.Complete
		}
	}
	r.Ranges = Ranges(images, r.Breaks, complete)
	return r, nil
}

// checkParts compares the parts of an image with their checksums.
func (a *Archive) checkParts(ctx context.Context, img Image) (problems []Problem, _ error) {
	for i, want := range img.Parts {
		name := a.partName(img.ID, i)
		content, err := a.store.Get(ctx, name)
		if err == nil {
			err = want.check(content)
			content.Close()
		}
		if unusable(err) || errors.Is(err, store.ErrNotFound) {
			problems = append(problems, Problem{name, err})
		} else if err != nil {
			return nil, err
		}
	}
	return problems, nil
}

// checkLog returns the log without its damaged objects, and the pieces that are of two histories.
func (a *Archive) checkLog(ctx context.Context, r *Report, images []Image) (_ *Log, disputed []Break, _ error) {
	l, err := a.Log(ctx, nil)
	if err != nil {
		return nil, nil, err
	}
	r.Decoded = len(a.keys.Identities) > 0 || !slices.ContainsFunc(l.Objects, func(o LogObject) bool { return o.Encrypted })
	listed, byName := make([]store.Object, len(l.Objects)), make(map[string]LogObject, len(l.Objects))
	for i, o := range l.Objects {
		listed[i].Name, byName[o.Name] = o.Name, o
	}
	intact, problems, err := readAll(ctx, a, listed, func(ctx context.Context, listed store.Object) (LogObject, error) {
		o := byName[listed.Name]
		_, err := a.read(ctx, o.Name, o.hash, false)
		return o, err
	})
	if err != nil {
		return nil, nil, err
	}
	r.Problems = slices.Concat(r.Problems, l.Problems, problems)
	for {
		// An object that is left out still says how far the logs go.
		left := a.newLog(slices.Clone(intact), nil)
		left.end, left.shards = l.end, l.shards
		left.Continue(images...)
		found, err := left.checkHistory(ctx, r.Decoded)
		if err == nil {
			r.Problems, r.OtherKeys = append(r.Problems, found.problems...), found.otherKeys
			for _, o := range intact {
				r.Bytes += o.Bytes
			}
			return left, found.disputed, nil
		}
		if !errors.Is(err, store.ErrNotFound) {
			return nil, nil, err
		}
		// Objects were deleted meanwhile. Each further turn has fewer of them.
		still, listErr := a.list(ctx, "log")
		intact = slices.DeleteFunc(intact, func(o LogObject) bool { return !isListed(still, o.Name) })
		if listErr != nil || len(intact) == len(left.Objects) {
			return nil, nil, cmp.Or(listErr, err)
		}
	}
}

// historyReport is the result of checkHistory.
type historyReport struct {
	problems  []Problem
	disputed  []Break
	otherKeys int
}

// checkHistory checks the links of all objects. With decode it also compares those that overlap.
func (l *Log) checkHistory(ctx context.Context, decode bool) (r historyReport, _ error) {
	for i := range l.Objects {
		o := &l.Objects[i]
		var err error
		for j := 0; j < len(o.Pieces) && err == nil; j++ {
			p := &o.Pieces[j]
			err = l.checkLinks(ctx, o, p, decode)
			if _, two := errors.AsType[*HistoriesError](err); two && p.Last > p.After {
				r.disputed = append(r.disputed, Break{
					Kind: Hole, Group: p.Group, Shard: p.Shard, After: p.After, Last: p.Last, Reason: "the archive holds two histories",
					Time: l.completeWhile(func(q Piece) bool { return q.Group != p.Group || q.Last <= p.After }),
				})
			}
		}
		if err == nil && decode {
			err = l.compare(ctx, o)
		}
		switch {
		case unusable(err):
			r.problems = append(r.problems, Problem{o.Name, err})
		case errors.Is(err, ErrNoIdentity) && i < len(l.Objects)-1: // a key that does not fit the last one is a wrong one
			r.otherKeys++
		case err != nil:
			return r, err
		}
	}
	return r, nil
}

// compare checks that an object has the entries that a reader of the log gets for its slots.
func (l *Log) compare(ctx context.Context, o *LogObject) error {
	entries, err := l.decode(ctx, o)
	if err != nil {
		return err
	}
	for group, own := range entries {
		for len(own) > 0 {
			s, others, err := l.find(ctx, group, own[0].Slot)
			if err != nil {
				return err
			}
			others = others[own[0].Slot-s.After-1:]
			n := min(len(own), len(others))
			for i := 0; i < n && s.object != o; i++ {
				if !sameEntry(own[i], others[i]) {
					return fmt.Errorf("%w: slot %d of shard %s is another in %s", ErrDamaged, own[i].Slot, s.Shard, s.object.Name)
				}
			}
			own = own[n:]
		}
	}
	return nil
}

func sameEntry(a, b paxosgroup.Delivered) bool {
	return bytes.Equal(AppendEntries(nil, []paxosgroup.Delivered{a}), AppendEntries(nil, []paxosgroup.Delivered{b}))
}
