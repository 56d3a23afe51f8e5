package console

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/fanout"
)

const (
	// stateWithin is short, because a sidecar that hangs must not keep the page from showing who leads instead.
	stateWithin = 1500 * time.Millisecond
	// ownStatusWithin is for the status that a sidecar gives of itself, for which it asks no other one.
	ownStatusWithin = 500 * time.Millisecond
)

// viewpoint is the state of the cluster as one sidecar sees it.
type viewpoint struct {
	answer
	sidecar  int      // its index in Proxy.Sidecars
	source   string   // its region
	missing  []string // the regions that it does not reach
	minority bool     // it reaches no majority of the voting regions
}

// viewpointOf reads an answer to api/state. An answer that is no state misses nothing, so it is passed on as it is.
func viewpointOf(sidecar int, a answer) viewpoint {
	v := viewpoint{answer: a, sidecar: sidecar}
	var seen struct {
		Source  string
		Regions []admin.RegionStatus
	}
	if json.Unmarshal(a.body, &seen) != nil {
		return v
	}
	for _, r := range seen.Regions {
		if !r.Reachable {
			v.missing = append(v.missing, r.Name)
		}
	}
	v.source, v.minority = seen.Source, !isMajority(seen.Regions, func(r admin.RegionStatus) bool { return r.Reachable })
	return v
}

// isMajority reports whether more than half of the voting regions pass a test.
func isMajority(regions []admin.RegionStatus, test func(admin.RegionStatus) bool) bool {
	passed, voting := 0, 0
	for _, r := range regions {
		if r.Kind == admin.RoleGateway || r.Kind == admin.RoleLearner {
			continue
		}
		if voting++; test(r) {
			passed++
		}
	}
	return 2*passed > voting
}

// overrules reports whether this viewpoint shows that another one is that of a region which is cut off.
func (v viewpoint) overrules(other viewpoint) bool {
	return v.source != "" && !v.minority && (other.minority || slices.Contains(v.missing, other.source))
}

// serveState answers with the state that the majority sees, if one of its sidecars answers. To a region that is cut
// off, all others seem lost. In the moment of the cut only some do, so a new outage is also put to a second sidecar.
func (p *Proxy) serveState(w http.ResponseWriter, r *http.Request, transport http.RoundTripper) {
	var known []string
	if missing := p.missing.Load(); missing != nil {
		known = *missing
	}
	target := url.URL{Path: r.URL.Path, RawQuery: url.Values{cutOffParameter: p.sayCutOff(r.Context(), transport, known)}.Encode()}
	var best *viewpoint
	var failures []failure
	for state := range p.states(r.Context(), transport, target) {
		if state.err != nil {
			failures = append(failures, failureOf(p.Sidecars[state.sidecar], state.err))
			continue
		}
		v, second := viewpointOf(state.sidecar, state.answer), best != nil
		if !second || v.overrules(*best) {
			best = &v
		}
		news := slices.ContainsFunc(best.missing, func(region string) bool { return !slices.Contains(known, region) })
		if !best.minority && (second || !news) {
			break
		}
	}
	if best == nil {
		serveUnanswered(w, r, failures)
		return
	}
	p.current.Store(int64(best.sidecar))
	p.missing.Store(&best.missing)
	best.write(w)
}

// states yields the answers of all sidecars to target, the current one first. If that does not suffice, the others are
// asked at once. Each of them may wait for silent regions, and the first answer would be out of date after all these waits.
func (p *Proxy) states(ctx context.Context, transport http.RoundTripper, target url.URL) iter.Seq[fetched] {
	return func(yield func(fetched) bool) {
		var asking sync.WaitGroup
		defer asking.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		ask := func(i int) <-chan fetched {
			result := make(chan fetched, 1)
			asking.Go(func() {
				a, err := fetch(ctx, transport, p.Sidecars[i], target, stateWithin)
				result <- fetched{i, a, err}
			})
			return result
		}
		order := p.order()
		if !yield(<-ask(order[0])) {
			return
		}
		var others []<-chan fetched
		for _, i := range order[1:] {
			others = append(others, ask(i))
		}
		for _, result := range others {
			if !yield(<-result) {
				return
			}
		}
	}
}

// sayCutOff asks the sidecars of some regions about themselves, and returns the regions whose answers fit a cut network.
func (p *Proxy) sayCutOff(ctx context.Context, transport http.RoundTripper, regions []string) []string {
	said := fanout.Ask(ctx, regions, fanout.OwnLimit, func(ctx context.Context, region string) (bool, error) {
		i := slices.IndexFunc(p.Sidecars, func(s Sidecar) bool { return s.Region == region })
		if i < 0 {
			return false, nil
		}
		var own admin.RegionStatus
		a, err := fetch(ctx, transport, p.Sidecars[i], url.URL{Path: "/status"}, ownStatusWithin)
		if err == nil {
			err = json.Unmarshal(a.body, &own)
		}
		return diagnosis.SaysCutOff(own), err
	}).ByRegion()
	return slices.DeleteFunc(slices.Clone(regions), func(region string) bool { return !said[region] })
}
