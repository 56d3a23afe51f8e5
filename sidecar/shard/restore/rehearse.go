package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"quorate/backup"
	"quorate/replication/entry"
	"quorate/replication/verify"
)

// Rehearsal is a restore that was checked and dropped.
type Rehearsal struct {
	Plan    *Plan
	Digests int // of ranges of rows, which paxosctl verify has left in the log
	Notes   []string
}

// ErrDiffers: a restored table is not what the leader's was at the same slot.
var ErrDiffers = errors.New("the restored rows differ from the leader's")

// Rehearse restores the last image but one up to the end of the archive, so that the log of a whole
// interval is replayed, and evaluates the digests in that log. It ignores cfg.Target and cfg.Databases: it
// restores all databases that exist at the end.
func Rehearse(ctx context.Context, cfg Config) (*Rehearsal, error) {
	target, err := rehearsalTarget(ctx, cfg.Archive)
	if err != nil {
		return nil, err
	}
	cfg.Databases = Selection{All: true}
	type partID struct {
		database entry.Database
		run      string
		number   int
	}
	differs := make(map[partID]string) // a batch that is tried again compares again
	cfg.Compared = func(d Database, p verify.Part, o verify.Outcome) {
		// The schema's digests depend on roles, and on commands in flight.
		if id := (partID{d.ID, p.Run, p.Number}); p.Kind == verify.Rows && o.Equal {
			differs[id] = ""
		} else if p.Kind == verify.Rows {
			table := "table " + p.Table.String()
			if d.ID != entry.FirstDatabase {
				table += fmt.Sprintf(" in database %q", d.Name)
			}
			differs[id] = table + ": " + cmp.Or(o.Problem, "a digest differs")
		}
	}
	r := &Rehearsal{}
	if err := Discard(ctx, cfg); err != nil { // what an interrupted one has compared is not known
		return nil, err
	}
	err = Scratch(ctx, cfg, func(reach func(Target) (*Loaded, error)) error {
		l, err := reach(target)
		if err != nil {
			return err
		}
		err = l.makeAllPlain(ctx)
		r.Plan, r.Notes = l.Plan, l.Remarks()
		return err
	})
	if err != nil {
		return nil, err
	}
	var problems []string
	for _, problem := range differs {
		if r.Digests++; problem != "" {
			problems = append(problems, problem)
		}
	}
	if slices.Sort(problems); len(problems) > 0 {
		return nil, fmt.Errorf("%w in %d of %d ranges, from image %s of region %s (%s): run paxosctl verify, then paxosctl backup now",
			ErrDiffers, len(problems), r.Digests, r.Plan.Image.ID, r.Plan.Image.Region, problems[0])
	}
	return r, nil
}

// rehearsalTarget starts from the last image if a known break lies between it and the one before,
// or if that one is encrypted for another key.
func rehearsalTarget(ctx context.Context, a *backup.Archive) (Target, error) {
	images, _, err := a.Images(ctx)
	if err != nil || len(images) == 0 {
		return Target{Kind: Latest}, err
	}
	notes, _, err := a.Notes(ctx)
	if err != nil {
		return Target{}, err
	}
	from := images[max(0, len(images)-2)]
	_, err = a.Manifest(ctx, from)
	if errors.Is(err, backup.ErrNoIdentity) || slices.ContainsFunc(notes.Breaks, from.Meets) {
		from = images[len(images)-1]
	}
	return Target{Kind: Latest, Image: from.ID}, nil
}
