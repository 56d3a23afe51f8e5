package chaos

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// A safeguard takes a region out of service because another one will take over. So a fault that is for one
// region has two further kinds, in which it also strikes the others.
const (
	everywhere   = " everywhere"
	inEachLeader = " in each leader"
)

// plainName returns the name of the kind that strikes one region.
func plainName(name string) string {
	return strings.TrimSuffix(strings.TrimSuffix(name, everywhere), inEachLeader)
}

func hasKind(among []kind, name string) bool {
	return slices.ContainsFunc(among, func(k kind) bool { return k.name == name })
}

// withWiderTargets adds the further kinds. No promise survives a wipe of all regions. The kinds that are not
// named here choose their regions themselves, or are commands of which one runs at a time.
func withWiderTargets(plain []kind) []kind {
	all := slices.Clone(plain)
	for _, k := range plain {
		if k.roles[0] != anybody && k.name != "wipe" && hasKind(slices.Concat(kinds, safeguardKinds, clockKinds, fillKinds), k.name) && !hasKind(ofLeadersOnly, k.name) {
			all = append(all, kind{k.name + everywhere, 1, []role{anybody}, inAllRegions(k.inject)})
		}
		if slices.Contains(k.roles, leader) {
			all = append(all, kind{k.name + inEachLeader, 1, []role{leader}, inLeadersInTurn(k.inject)})
		}
	}
	return all
}

// inAllRegions has a fault strike every region at once. It comes about if it does in any.
func inAllRegions(inject injection) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		mends := make([]func(context.Context) error, len(r.Names))
		errs := r.inEachRegion(func(i int) (err error) {
			f := f
			f.region = r.Names[i]
			mends[i], err = inject(ctx, r, f)
			return err
		})
		mend := func(ctx context.Context) error {
			return errors.Join(r.inEachRegion(func(i int) error {
				if mends[i] == nil {
					return nil
				}
				return mends[i](ctx)
			})...)
		}
		if slices.Contains(errs, nil) {
			return mend, nil
		}
		return mend, errors.Join(errs...)
	}
}

func (r *run) inEachRegion(do func(i int) error) []error {
	errs := make([]error, len(r.Names))
	var doing sync.WaitGroup
	for i := range r.Names {
		doing.Go(func() { errs[i] = do(i) })
	}
	doing.Wait()
	return errs
}

// successorWithin is how long a fault that is aimed at each leader waits for the next one.
const successorWithin = 8 * time.Second

// inLeadersInTurn has a fault strike the leader, and then each successor as soon as that takes writes. The fault
// of one ends just before it strikes the next, which leaves no time for a repair.
func inLeadersInTurn(inject injection) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		s := r.shards[f.n/3%len(r.shards)]
		struck := r.regionOf(ctx, f)
		mend, err := inject(ctx, r, f)
		for n := 1; n < len(r.Names) && err == nil; n++ {
			next := ""
			if r.eventually(ctx, successorWithin, func(context.Context) error {
				if next = s.leading(); next == "" || next == struck {
					return errors.New("no successor")
				}
				return nil
			}) != nil {
				break
			}
			if mend != nil {
				mending, cancel := context.WithTimeout(ctx, time.Minute)
				_ = mend(mending) // what remains is mended at the end of the round
				cancel()
			}
			f.region, struck = next, next
			var failed error
			if mend, failed = inject(ctx, r, f); failed != nil {
				break
			}
			r.note("%s has struck the successor %s", f.kind, next)
			r.count("successors struck", 1)
		}
		return mend, err
	}
}

func TestFaultsHaveWiderTargets(t *testing.T) {
	all := everyFeature.possibleKinds()
	for name, want := range map[string]bool{
		"slots dropped" + everywhere: true, "kill PostgreSQL" + inEachLeader: true, "a commit that cannot be captured" + inEachLeader: true,
		"space: data_dir is filled" + everywhere: true, "wipe" + inEachLeader: true, "wipe" + everywhere: false, "kill all" + everywhere: false,
	} {
		if hasKind(all, name) != want {
			t.Errorf("whether there is a kind %q: want %t", name, want)
		}
	}
}
