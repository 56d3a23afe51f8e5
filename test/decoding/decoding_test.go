package decoding

import (
	"errors"
	"flag"
	"fmt"
	"testing"
	"time"

	"quorate/test/cluster"
	"quorate/test/skip"
)

var (
	duration = flag.Duration("decoding.duration", time.Minute, "begin rounds for so long, and go on after a failure")
	first    = flag.Uint64("decoding.seed", 1, "the first seed")
	seeds    = flag.Int("decoding.seeds", 12, "play at least so many rounds, however long they take")
	daemon   = flag.String("decoding.quorate", "", "the sidecar's program, such as that of a release (default: this checkout's)")
	until    = flag.String("decoding.until", "", "end at the first finding whose kind begins with this text")
)

// TestDecoding judges rounds. A failure prints its statements, and the command that repeats it.
func TestDecoding(t *testing.T) {
	skip.Unless(t, skip.Generated)
	cluster.Binaries(t) // The build does not count towards the duration.
	search(t, *seeds, *duration, false, (*world).judgeRound).requireCoverage(t, *seeds >= 12 || *duration >= time.Minute)
}

// search tries seeds in turn, at least so many and for so long. A cluster that a failure has harmed is replaced.
// The time begins when the first cluster is ready.
func search(t *testing.T, count int, period time.Duration, failovers bool, try func(*world, uint64) error) *tally {
	seed, totals := *first, newTally()
	more := func() bool {
		return !totals.hasFound(*until) && (seed-*first < uint64(count) || totals.began.IsZero() && period > 0 || time.Since(totals.began) < period)
	}
	for more() {
		from := seed
		t.Run(fmt.Sprint("from seed ", seed), func(t *testing.T) {
			w := start(t, totals, failovers)
			totals.begin()
			for more() {
				seed++
				if !w.survives(seed-1, try) {
					return
				}
			}
		})
		if seed == from {
			break // Nothing was tried, and another cluster would not change that.
		}
	}
	t.Logf("seeds %d to %d:\n%s", *first, seed-1, totals)
	return totals
}

// survives tries a seed and reports its failure. It returns false if the cluster is of no further use.
func (w *world) survives(seed uint64, try func(*world, uint64) error) bool {
	err := try(w, seed)
	if err == nil {
		return true
	}
	kind := "the round could not be played"
	found, judged := errors.AsType[*finding](err)
	if judged {
		kind = found.kind
	}
	w.tally.found(kind, seed)
	w.t.Errorf("seed %d: %v\nto repeat it: go test ./test/decoding -run '^%s$' -decoding.seed=%d -decoding.seeds=1 -decoding.duration=0", seed, err, w.test(), seed)
	return judged && w.Objections() == nil && w.followersApply() == nil
}

// finding is an oracle's objection.
type finding struct {
	kind   string // The kind is the same for all findings of one fault.
	detail string
	xid    uint32 // The transaction is 0 if the oracle cannot tell it.
}

func (f *finding) Error() string { return f.kind + ": " + f.detail }

// judgeRound plays the round of a seed, and asks both oracles.
func (w *world) judgeRound(seed uint64) error {
	r := w.newRound(seed)
	defer r.close()
	if err := r.createSchema(); err != nil {
		return err
	}
	if err := r.decoder.awaitStreaming(); err != nil {
		return err
	}
	second, err := r.beginSecondDecoding()
	if err != nil {
		return err
	}
	defer second.close()
	if err := r.play(); err != nil {
		return r.explained(err)
	}
	objections := errors.Join(second.compareWithLog(), r.compareTables())
	return errors.Join(r.explained(objections), r.dropSchema())
}
