package backup

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"quorate/backup/store"
	"quorate/paxosgroup"
)

// ClockTolerance is by how much the archive's times may contradict its order before a clock counts
// as wrong. They come from several machines.
const ClockTolerance = time.Minute

// Later reports whether a time is after another by more than right clocks explain.
func Later(a, b time.Time) bool { return a.Sub(b) > ClockTolerance }

// compareImages orders images by their positions. Main's log decides first, because it says which
// other logs there are. Only images with the same content go by their times.
func compareImages(a, b Image) int {
	x, y := a.Cut(), b.Cut()
	return cmp.Or(cmp.Compare(x[MainGroup], y[MainGroup]), cmp.Compare(x.position(), y.position()), a.Time.Compare(b.Time))
}

// MisdatedImages describes each time that contradicts the order of the images, or the present.
func MisdatedImages(images []Image, now time.Time) (texts []string) {
	for i, img := range images {
		switch {
		case Later(img.Time, now):
			texts = append(texts, fmt.Sprintf("image %s is dated %s, after the present", img.ID, FormatTime(img.Time)))
		case i+1 < len(images) && Later(img.Time, images[i+1].Time):
			texts = append(texts, fmt.Sprintf("image %s is dated after image %s, which has later commits", img.ID, images[i+1].ID))
		}
	}
	return texts
}

// misdatedCommits describes each place where the commits of an object are dated before those of an earlier one.
func misdatedCommits(objects []LogObject) (texts []string) {
	last := map[paxosgroup.GroupID]Piece{}
	for _, o := range objects {
		for _, p := range o.Pieces {
			before := last[p.Group]
			if p.Latest.IsZero() || p.After < before.Last {
				continue
			}
			if last[p.Group] = p; Later(before.Latest, p.Earliest) {
				texts = append(texts, fmt.Sprintf("the commit times of shard %s go back from %s to %s between slots %d and %d",
					p.Shard, FormatTime(before.Latest), FormatTime(p.Earliest), before.After+1, p.Last))
			}
		}
	}
	return texts
}

// overrule takes the time Complete from objects that claim a moment which had not come yet when
// they, or later ones, were written, or which has not come now.
func overrule(objects []LogObject, now time.Time) {
	bound := now
	for i := range slices.Backward(objects) {
		o := &objects[i]
		if o.Written.Before(bound) {
			bound = o.Written
		}
		if Later(o.Complete, bound) {
			o.Complete = time.Time{}
		}
	}
}

// silenceMax is the most that the time between two objects of the log counts for their age. A
// cluster that runs writes one every two hours at least. A longer silence is an outage, or the
// jump of a clock, and nothing tells which.
const silenceMax = 3 * time.Hour

// horizon returns the moment from which on the archive must stay restorable. A period counts as
// passed only if the clock says so, and the log's objects or the caller's uptime bear that out.
func horizon(log []store.Object, now time.Time, uptime Uptime, keep time.Duration) time.Time {
	var written []time.Time
	for _, o := range log {
		_, rest, _ := strings.Cut(path.Base(o.Name), "-")
		if t, named := timeIn(rest); named {
			written = append(written, t)
		}
	}
	witnessed := walkBack(written, now, keep)
	if byUptime := walkBack(written, uptime.Start, keep-uptime.Elapsed); uptime.Elapsed > 0 && byUptime.After(witnessed) {
		witnessed = byUptime
	}
	if byClock := now.Add(-keep); byClock.Before(witnessed) {
		return byClock
	}
	return witnessed
}

// walkBack goes back a period from a moment, along the times of the log's objects in their order.
func walkBack(written []time.Time, at time.Time, period time.Duration) time.Time {
	for len(written) > 0 && written[len(written)-1].After(at) {
		written = written[:len(written)-1]
	}
	for _, before := range slices.Backward(written) {
		step := min(max(at.Sub(before), 0), silenceMax)
		if period <= step {
			break
		}
		at, period = before, period-step
	}
	return at.Add(-period)
}

// Uptime is a period that a process has seen pass on its monotonic clock, which nobody can set.
type Uptime struct {
	Start   time.Time // as the wall clock had it then
	Elapsed time.Duration
}

// UptimeSince returns the period since a result of time.Now.
func UptimeSince(start time.Time) Uptime { return Uptime{start.Round(0), time.Since(start)} }
