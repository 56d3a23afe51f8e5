package upgrade

import (
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
)

// Raise records that the installation has raised a database to catalog.LevelMin. It is stored in identity.json.
type Raise struct {
	Incarnation paxosgroup.Incarnation `json:"incarnation"`
	From        int                    `json:"from"`
	Scope       Scope                  `json:"scope,omitempty"`
}

// Scope says who was below catalog.LevelMin.
type Scope string

// The scopes.
const (
	Undecided    Scope = ""        // no answer has shown it yet
	WholeCluster Scope = "cluster" // all regions were, as in an upgrade from an older release
	ThisRegion   Scope = "region"  // only this database was, so it may have other values than the leader's
)

// IsRaised reports whether the installation raises a database of this level.
func IsRaised(level int) bool { return level < catalog.LevelMin }

// ProvesNothing reports whether the level of this region says nothing about the cluster's level before the upgrade. r may be nil.
func (r *Raise) ProvesNothing() bool { return r != nil && r.Scope != ThisRegion }

// Before decides, by the answers of the other regions, whether a database may be raised, and returns the scope of that.
func Before(database catalog.Former, answers []*sidecarpb.RegionReply) (Scope, error) {
	for _, a := range answers {
		if err := CheckRelease(a.Region, a.LogLevelMax); err != nil {
			return Undecided, fmt.Errorf("the database is not upgraded, because %w", err)
		}
	}
	rolling := slices.IndexFunc(answers, func(a *sidecarpb.RegionReply) bool { return a.LogLevelMax < catalog.LevelMax })
	if rolling >= 0 && !slices.ContainsFunc(answers, provesLevel) {
		return Undecided, fmt.Errorf("the database is not upgraded, because it has log level %d, and an upgrade beside the release %s of region %s needs level %d: "+
			"run that release in all regions until paxosctl status -o json shows this log_level, or stop all sidecars, then upgrade and start them",
			database.Level, lastRelease, answers[rolling].Region, catalog.LevelMin)
	}
	if !database.OfLastRelease { // Its cluster cannot have reached the level.
		return WholeCluster, nil
	}
	return ScopeOf(answers, false), nil
}

// ScopeOf returns the scope of a raise of the last release's database. leads says that this region takes writes.
func ScopeOf(answers []*sidecarpb.RegionReply, leads bool) Scope {
	switch {
	case slices.ContainsFunc(answers, provesLevel):
		return ThisRegion
	case leads || slices.ContainsFunc(answers, func(a *sidecarpb.RegionReply) bool { return a.Writable && a.LevelRaised }):
		return WholeCluster
	}
	return Undecided
}

// provesLevel reports whether an answer shows that the cluster had catalog.LevelMin before the upgrade.
func provesLevel(a *sidecarpb.RegionReply) bool { return !IsRaised(int(a.LogLevel)) && !a.LevelRaised }
