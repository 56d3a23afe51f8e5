package restore

import (
	"fmt"
	"io"
	"sync"
	"time"

	"quorate/backup"
)

// reportEvery is the interval between two lines about the same phase.
const reportEvery = 2 * time.Second

// Reporting returns cfg with functions that write the plan and the progress for an operator.
func (cfg Config) Reporting(w io.Writer) Config {
	var mu sync.Mutex
	var phase string
	var last time.Time
	cfg.Accept = func(p *Plan) error {
		_, err := fmt.Fprintf(w, "image of %s at %s, then the log up to %s\n", backup.FormatTime(p.Image.Time), p.Describe(p.Image.Cut()), p.Describe(p.Cut))
		return err
	}
	cfg.Say = func(line string) { fmt.Fprintln(w, line) }
	cfg.Progress = func(p Progress) {
		mu.Lock()
		defer mu.Unlock()
		if now := p.Phase + " " + p.Database; now != phase || time.Since(last) >= reportEvery {
			phase, last = now, time.Now()
			fmt.Fprintln(w, p)
		}
	}
	return cfg
}

// Reaches says where a plan ends. At the end of the archive that includes what may be missing.
func (p *Plan) Reaches() string {
	switch text := p.Describe(p.Cut); {
	case p.Target.Kind != Latest:
		return text
	case p.Complete.IsZero():
		return text + ", the end of the archive"
	default:
		return text + ", with every commit that was acknowledged before " + backup.FormatTime(p.Complete)
	}
}

func (p Progress) String() string {
	image := "image"
	if p.Database != "" {
		image = fmt.Sprintf("image of database %q", p.Database)
	}
	switch {
	case p.Phase == PhaseLog:
		return fmt.Sprintf("log: %d of %d slots", p.Slots, p.SlotsTotal)
	case p.Phase == "data" && p.Image.Parts > 0:
		return fmt.Sprintf("%s: data, %d of %d parts, %d %%", image, p.Image.PartsDone, p.Image.Parts, 100*p.Image.BytesDone/max(p.Image.BytesEstim, 1))
	}
	return image + ": " + p.Phase
}
