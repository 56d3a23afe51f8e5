package upgrade

import (
	"fmt"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
)

// ValuesLevel is the log level from which followers store the leader's generated values. Release 0.9 could leave a seeded
// database below it. A database that has this level, but is behind its cluster's, has only not yet replayed the rise.
const ValuesLevel = 15

// Raise records that the installation has raised a database from below ValuesLevel. It is stored in identity.json.
type Raise struct {
	Incarnation paxosgroup.Incarnation `json:"incarnation"`
	From        int                    `json:"from"`
	Scope       Scope                  `json:"scope,omitempty"`
}

// Scope says who was below ValuesLevel.
type Scope string

// The scopes.
const (
	Undecided    Scope = ""        // no answer has shown it yet
	WholeCluster Scope = "cluster" // all regions were, as in an upgrade from an older release
	ThisRegion   Scope = "region"  // only this database was, so it may have other values than the leader's
)

// IsRaised reports whether the installation raises a database of this level.
func IsRaised(level int) bool { return level < catalog.LevelMin }

// ComputesValues reports whether a follower of this level computes generated values itself.
func ComputesValues(level int) bool { return level < ValuesLevel }

// ProvesNothing reports whether the level of this region says nothing about the cluster's level before the upgrade. r may be nil.
func (r *Raise) ProvesNothing() bool { return r != nil && r.Scope != ThisRegion }

// Before decides, by the answers of the other regions, whether a database may be raised, and returns the scope of that.
// The scope matters only for a database below ValuesLevel.
func Before(database catalog.Former, answers []*sidecarpb.RegionReply) (Scope, error) {
	for _, a := range answers {
		if err := CheckRelease(a.Region, a.LogLevelMax); err != nil {
			return Undecided, fmt.Errorf("the database is not upgraded, because %w", err)
		}
	}
	rolling := slices.IndexFunc(answers, func(a *sidecarpb.RegionReply) bool { return a.LogLevelMax < catalog.LevelMax })
	if rolling >= 0 && !slices.ContainsFunc(answers, hasLastLevel) {
		return Undecided, fmt.Errorf("the database is not upgraded, because it has log level %d, and an upgrade beside the release %s of region %s needs level %d: "+
			"run that release in all regions until paxosctl status -o json shows this log_level, or stop all sidecars, then upgrade and start them",
			database.Level, lastRelease, answers[rolling].Region, catalog.LevelMin)
	}
	if !database.Since09 { // Its cluster cannot have reached ValuesLevel.
		return WholeCluster, nil
	}
	return ScopeOf(answers, false), nil
}

// ScopeOf returns the scope of a raise of a database of release 0.9 or a later one. leads says that this region takes writes.
func ScopeOf(answers []*sidecarpb.RegionReply, leads bool) Scope {
	switch {
	case slices.ContainsFunc(answers, provesLevel):
		return ThisRegion
	case leads || slices.ContainsFunc(answers, func(a *sidecarpb.RegionReply) bool { return a.Writable && a.LevelRaised }):
		return WholeCluster
	}
	return Undecided
}

// provesLevel reports whether an answer shows that the cluster had ValuesLevel before the upgrade.
func provesLevel(a *sidecarpb.RegionReply) bool {
	return !ComputesValues(int(a.LogLevel)) && !a.LevelRaised
}

// hasLastLevel reports whether an answer shows that the cluster has reached catalog.LevelMin. Only a region of the last release
// can show that, because the installation of this release gives that level to every database.
func hasLastLevel(a *sidecarpb.RegionReply) bool {
	return a.LogLevelMax < catalog.LevelMax && !IsRaised(int(a.LogLevel))
}
