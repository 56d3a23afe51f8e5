package health

import (
	"math"
	"slices"
	"strings"
)

// Kind classifies a problem. HEALTH lists problems in the order of these constants.
type Kind int

// Alarms: the cluster is in danger, although this region works and must go on getting clients.
const (
	RegionsDiffer Kind = iota
	SecondCluster
	NoFollowerLeft

	// Faults keep the region from working.

	OutOfService
	ServerDiskFull
	SetUpBlocked
	UpgradeBlocked
	ReplayStopped
	Divergent
	SeedingFailed
	Unseedable
	OtherShard
	LogDiskFull
	Stalled
	NoLeader

	// Notes: the region works, and an operator should look.

	Stale
	Machine
	NoSuccessor
	StaleIndexes
	Promoting
	LostFeatures
	Programs
	Schema
	Drained
	TransactionIDs
	Seeding
	RequestedSeedingFailed
	Feed
	Backup
	ReplicationSlots
	TruncationBlocked
	RemoteApply
	ReplayBlocked
	ReplayLag
	Throttled
	Certificate
	AsyncCommits
	OtherDatabases
	LogLevel
	StrayRoles
	RolesNotApplied
	RegionsMayDiffer
	ServersDiffer
	FollowersBehind
	Membership

	firstFault = OutOfService
	firstNote  = Stale
)

// Commands that show more, where no command fixes a problem.
const (
	ShowStatus   = "paxosctl status"
	FollowStatus = "paxosctl status --watch"
	CheckServer  = "sudo -u postgres quorate check --config /etc/quorate/region.yaml"
	ShowLog      = "journalctl -u quorate -n 50"
)

// Problem is a finding in words, and the command or SQL that fixes it or shows more. One
// without a text counts as none.
type Problem struct{ Text, Fix string }

// Of makes a Problem of the two results of a function.
func Of(text, fix string) Problem { return Problem{Text: text, Fix: fix} }

// Report holds the problems of one moment. The zero value has none.
type Report struct{ found []finding }

type finding struct {
	kind    Kind
	problem Problem
}

// Add adds a problem.
func (r *Report) Add(kind Kind, p Problem) {
	if p.Text == "" {
		return
	}
	i := len(r.found)
	for i > 0 && r.found[i-1].kind > kind {
		i--
	}
	r.found = slices.Insert(r.found, i, finding{kind, p})
}

// between lists the problems of the kinds from first and below end, each text once.
func (r *Report) between(first, end Kind) (list []Problem) {
	for _, f := range r.found {
		if f.kind >= first && f.kind < end && !slices.ContainsFunc(list, func(p Problem) bool { return p.Text == f.problem.Text }) {
			list = append(list, f.problem)
		}
	}
	return list
}

// Errors lists the alarms and faults, the most serious first.
func (r *Report) Errors() []Problem { return r.between(0, firstNote) }

// Notes lists the other problems.
func (r *Report) Notes() []Problem { return r.between(firstNote, math.MaxInt) }

// Healthy reports whether the region has no fault.
func (r *Report) Healthy() bool { return len(r.between(firstFault, firstNote)) == 0 }

// String is the HEALTH text.
func (r *Report) String() string {
	faults, notes := texts(r.Errors()), texts(r.Notes())
	switch {
	case faults != "" && notes != "":
		return faults + "; also: " + notes
	case faults != "":
		return faults
	case notes != "":
		return "ok, but " + notes
	}
	return "ok"
}

func texts(list []Problem) string {
	all := make([]string, len(list))
	for i := range list {
		all[i] = list[i].Text
	}
	return strings.Join(all, "; ")
}
