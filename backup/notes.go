package backup

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

// BreakKind says why a restore cannot pass some slots.
type BreakKind string

// The kinds of breaks.
const (
	Gap  BreakKind = "gap"  // the archive lacks the entries
	Hole BreakKind = "hole" // it has them, but replaying them may not give the database that followed
)

// Break is the slots of a log after After, up to Last. Only an image leads past them.
type Break struct {
	Kind  BreakKind          `json:"kind"`
	Group paxosgroup.GroupID `json:"group"`
	Shard string             `json:"shard"`
	After paxosgroup.Slot    `json:"after"`
	Last  paxosgroup.Slot    `json:"last"`
	Time  time.Time          `json:"time,omitzero"` // the moments before it are not affected; zero: not known
	// Replaced marks a hole where the cluster's only database was replaced. Replay past it would
	// succeed, with wrong content. At other holes a region has refused an entry.
	Replaced bool   `json:"replaced,omitempty"`
	Reason   string `json:"reason,omitempty"` // holds no user data
}

func (b Break) String() string {
	slots := fmt.Sprintf("slots %d to %d of shard %s", b.After+1, b.Last, b.Shard)
	if b.Last == b.After+1 {
		slots = fmt.Sprintf("slot %d of shard %s", b.Last, b.Shard)
	}
	text := "the archive lacks " + slots
	if b.Kind == Hole {
		text = "a restore may not get past " + slots
	}
	if b.Reason != "" {
		text += ": " + b.Reason
	}
	return text
}

// Ahead reports whether a restore that starts at a cut would meet the break.
func (b Break) Ahead(of Cut) bool { return of[b.Group] < b.Last }

// Verification records a restore whose result was checked.
type Verification struct {
	Time    time.Time `json:"time"`
	Image   string    `json:"image"` // from which it started
	To      Cut       `json:"to"`
	Digests int       `json:"digests"` // that were compared
}

// Parting records that a cluster with the archive's id has another history than the log, and
// has stopped archiving: its disks were set back, or it is a copy.
type Parting struct {
	Head string `json:"head"` // the last object of the log at that time
}

// Notes are what the archive says about itself.
type Notes struct {
	Breaks   []Break
	Verified *Verification // the last one that is not dated after the present; nil: none
	Partings []Parting
}

// Abandoned returns an error if a cluster has refused to continue a log, and no other one has
// continued it since. The end of that log is not the present of any cluster.
func (n Notes) Abandoned(l *Log) error {
	for _, p := range n.Partings {
		if len(l.Objects) > 0 && l.Objects[len(l.Objects)-1].Name == p.Head {
			return errors.New("the cluster has gone on with another history than the archive's, as after its disks were set back, and has stopped archiving")
		}
	}
	return nil
}

// RecordParting stores a note about a log that a cluster does not continue.
func (a *Archive) RecordParting(ctx context.Context, by Writer, p Parting) error {
	return a.writeNote(ctx, by, "parted", &header{Parted: &p})
}

// RecordBreak stores a note about a gap or a hole.
func (a *Archive) RecordBreak(ctx context.Context, by Writer, b Break) error {
	return a.writeNote(ctx, by, string(b.Kind), &header{Break: &b})
}

// RecordVerification stores a note about a restore that has succeeded. It needs no key.
func (a *Archive) RecordVerification(ctx context.Context, v Verification) error {
	if v.Time.IsZero() {
		v.Time = a.now()
	}
	return a.writeNote(ctx, Writer{}, "verified", &header{Verified: &v})
}

func (a *Archive) writeNote(ctx context.Context, by Writer, kind string, h *header) error {
	object, err := a.sealReadable(h, by, nil)
	if err != nil {
		return err
	}
	return a.put(ctx, fmt.Sprintf("%s/notes/%s-%s-%s", a.clusterID, kind, h.Written.Format(nameTime), h.hash), object)
}

// MayBeHoleAfter reports whether an unusable note is named like that of a hole, and was written after
// a moment. Nobody can tell then where replay from that moment goes wrong.
func (p Problem) MayBeHoleAfter(moment time.Time) bool {
	rest, hole := strings.CutPrefix(path.Base(p.Name), string(Hole)+"-")
	stamp, _, _ := strings.Cut(rest, "-")
	written, err := time.Parse(nameTime, stamp)
	return hole && (err != nil || written.After(moment))
}

type note struct {
	store.Object
	*header
}

func (a *Archive) readNotes(ctx context.Context) ([]note, []Problem, error) {
	listed, err := a.list(ctx, "notes")
	if err != nil {
		return nil, nil, err
	}
	return readAll(ctx, a, listed, func(ctx context.Context, o store.Object) (note, error) {
		h, err := a.header(ctx, o.Name)
		if err == nil && (h.Break == nil) == (h.Verified == nil) && h.Parted == nil {
			err = damaged("it is not a note")
		}
		return note{o, h}, err
	})
}

// Notes reads all notes.
func (a *Archive) Notes(ctx context.Context) (n Notes, _ []Problem, _ error) {
	all, problems, err := a.readNotes(ctx)
	for _, one := range all {
		if one.Break != nil {
			n.Breaks = append(n.Breaks, *one.Break)
		} else if one.Parted != nil {
			n.Partings = append(n.Partings, *one.Parted)
		} else if !Later(one.Verified.Time, a.now()) && (n.Verified == nil || one.Verified.Time.After(n.Verified.Time)) {
			n.Verified = one.Verified
		}
	}
	return n, problems, err
}
