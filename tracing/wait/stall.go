package wait

import "time"

// LookEvery is how often a sidecar that exports spans calls Running, and looks at a busy server.
const LookEvery = 50 * time.Millisecond

// stall is a time in which the sidecar did not run.
type stall struct{ from, to time.Time }

// Running notes that the sidecar runs. Once it was called, a call that is more than LookEvery late shows a stall.
func (r *Recorder) Running(now time.Time) {
	if !r.ran.IsZero() && now.Sub(r.ran) > 2*LookEvery {
		r.stalls = appendBounded(r.stalls, stall{r.ran.Add(LookEvery), now}, stallsMax)
	}
	r.ran = now
}

// blameStalls takes the stalls out of the parts that blame others, whose answers the sidecar could not take meanwhile.
func (r *Recorder) blameStalls(parts Parts) Parts {
	if len(parts) == 0 || len(r.stalls) == 0 || !r.stalls[len(r.stalls)-1].to.After(parts[0].From) {
		return parts
	}
	var divided Parts
	for _, p := range parts {
		if p.Took() == 0 || !p.Cause.needsSidecar() {
			divided = append(divided, p)
			continue
		}
		d := divider{at: p.From}
		d.begin(p.Stage, p.To)
		for _, s := range r.stalls {
			d.add(s.from, p.Cause, nil)
			d.add(s.to, Stall, nil)
		}
		d.finish(p.Cause)
		d.parts.name(p.Cause, p.Region)
		divided = append(divided, d.parts...)
	}
	return divided
}

// needsSidecar reports whether a wait for the cause can end only while the leader's sidecar runs.
func (c Cause) needsSidecar() bool {
	switch c {
	case Quorum, Sequences, WALSearch, RemoteApply, Request, Gateway:
		return true
	}
	return false
}
