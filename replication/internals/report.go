package internals

import (
	"fmt"
	"slices"
)

// Failure is a probe that did not pass.
type Failure struct {
	Probe   string
	Feature Feature
	Err     error
	// Untried says that the server gave no verdict, because of a lock, a full disk or the like.
	Untried bool
}

func (f Failure) String() string {
	if f.Untried {
		return fmt.Sprintf("probe %s could not be tried yet, and statements that depend on it may be refused (%v)", f.Probe, f.Err)
	}
	return fmt.Sprintf("%s, because probe %s fails on this PostgreSQL (%v)", f.Feature.Consequence(), f.Probe, f.Err)
}

// Later reports whether the probe is one that neither Try nor TryAgain runs.
func (f Failure) Later() bool { return slices.Contains(laterProbes, f.Probe) }

// Fix says what an operator can do.
func (f Failure) Fix() string {
	if f.Untried {
		return "remove the cause; a running sidecar tries again by itself"
	}
	return "upgrade Quorate, or go back to the release of PostgreSQL that worked; see docs/internals/postgresql.md"
}

// Report lists the probes that did not pass. The zero value says that all did.
type Report []Failure

// Lost returns the first probe of a feature that was tried, and did not pass.
func (r Report) Lost(feature Feature) (Failure, bool) {
	i := slices.IndexFunc(r, func(f Failure) bool { return f.Feature == feature && !f.Untried })
	if i < 0 {
		return Failure{}, false
	}
	return r[i], true
}

// Unfit returns the first failure that keeps the server from replicating at all.
func (r Report) Unfit() (Failure, bool) {
	return r.Lost(Replication)
}

// Brief returns the first failure of each feature, and the first probe that could not be tried.
// One cause, such as a full disk, can be in the way of all probes.
func (r Report) Brief() (brief Report) {
	for _, f := range r {
		if !slices.ContainsFunc(brief, func(told Failure) bool { return told.Untried == f.Untried && (f.Untried || told.Feature == f.Feature) }) {
			brief = append(brief, f)
		}
	}
	return brief
}

// Failed reports whether the probe of that name was tried, and did not pass.
func (r Report) Failed(probe string) bool {
	return slices.ContainsFunc(r, func(f Failure) bool { return f.Probe == probe && !f.Untried })
}

// Final reports whether every probe has a verdict, so that trying again would change nothing.
func (r Report) Final() bool {
	return !slices.ContainsFunc(r, func(f Failure) bool { return f.Untried })
}

// Features returns the names of the features that are lost or in doubt, sorted.
func (r Report) Features() []string {
	names := make([]string, len(r))
	for i, f := range r {
		names[i] = string(f.Feature)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Reasons returns, by the name of each of these features, why the database refuses its statements.
// A feature that is only in doubt has the key untried_NAME too: see catalog.SetLostFeatures.
func (r Report) Reasons() map[string]string {
	reasons := map[string]string{}
	for _, f := range r {
		name := string(f.Feature)
		if failed, lost := r.Lost(f.Feature); lost {
			reasons[name] = failed.String()
		} else if reasons[name] == "" {
			reasons[name], reasons["untried_"+name] = f.String(), f.Probe
		}
	}
	return reasons
}
