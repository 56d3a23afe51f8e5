package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

// claim is the link that an object states for a slot.
type claim struct {
	slot   paxosgroup.Slot
	link   Link
	object string
}

// HistoriesError says that two objects are of different histories of the cluster. It is an ErrDamaged.
type HistoriesError struct {
	Shard  string
	Slot   paxosgroup.Slot // they have parted here, or earlier
	Object string
	Other  string
}

func (e *HistoriesError) Error() string {
	return fmt.Sprintf("the archive holds two histories of shard %s, which differ at slot %d or earlier: one in %s, another in %s", e.Shard, e.Slot, e.Object, e.Other)
}

func (e *HistoriesError) Unwrap() error { return ErrDamaged }

func (l *Log) claim(group paxosgroup.GroupID, c claim) {
	claims := l.claims[group]
	// An idle log repeats its link in every object.
	if n := len(claims); c.link != (Link{}) && (n == 0 || claims[n-1].slot != c.slot || claims[n-1].link != c.link) {
		l.claims[group] = append(claims, c)
	}
}

func (l *Log) sortClaims() {
	for _, claims := range l.claims {
		slices.SortStableFunc(claims, func(a, b claim) int { return cmp.Compare(a.slot, b.slot) })
	}
}

// Continue makes the log refuse the pieces that are of another history than some images. It must
// precede all reading.
func (l *Log) Continue(images ...Image) {
	for _, img := range images {
		for _, in := range img.Logs {
			l.claim(in.Group, claim{in.Slot, in.Link, l.archive.manifestName(img.ID)})
		}
	}
	l.sortClaims()
}

// ContinueLog is Continue for a log outside the archive that has a link at a slot. A HistoriesError
// names its holder as Other.
func (l *Log) ContinueLog(holder string, group paxosgroup.GroupID, slot paxosgroup.Slot, link Link) {
	l.claim(group, claim{slot, link, holder})
	l.sortClaims()
}

// checkLinks compares a piece with all that other objects claim about its slots, and about the one
// before them. A reader goes from one piece to another only where the first one ends, so pieces that
// pass cannot give it a mixture. Without decode, claims between the piece's ends are left out.
func (l *Log) checkLinks(ctx context.Context, o *LogObject, p *Piece, decode bool) error {
	claims := l.claims[p.Group]
	for i := sort.Search(len(claims), func(i int) bool { return claims[i].slot >= p.After }); i < len(claims) && claims[i].slot <= p.Last; i++ {
		c, own := claims[i], Link{}
		switch {
		case c.slot == p.Last && p.Link != (Link{}):
			own = p.Link
		case c.slot == p.After:
			own = p.Follows
		case decode:
			entries, err := l.decode(ctx, o)
			if err != nil {
				return err
			}
			own = p.Follows.Extended(entries[p.Group][:c.slot-p.After])
		}
		if own.contradicts(c.link) {
			return &HistoriesError{Shard: p.Shard, Slot: c.slot, Object: o.Name, Other: c.object}
		}
	}
	return nil
}

// checkUndisputed is checkLinks for a piece and all that overlap it. Where two histories lie side by
// side, nothing says which one is the cluster's.
func (l *Log) checkUndisputed(ctx context.Context, s span) error {
	spans := l.spans[s.Group]
	for i := sort.Search(len(spans), func(i int) bool { return spans[i].highest > s.After }); i < len(spans) && spans[i].After < s.Last; i++ {
		if spans[i].Last <= s.After {
			continue
		}
		err := l.checkLinks(ctx, spans[i].object, spans[i].Piece, true)
		if _, disputed := errors.AsType[*HistoriesError](err); disputed || err != nil && !unusable(err) && !errors.Is(err, store.ErrNotFound) {
			return err
		}
	}
	return nil
}
