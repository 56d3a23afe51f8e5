package region

import (
	"time"

	"quorate/sidecar/host/fixes"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
)

// Examined is what the shard knows about its region when somebody examines that.
type Examined struct {
	Findings        []*diagnosispb.Finding // the problems in HEALTH, each with its fix
	ReplicationSlot string                 // of its database; empty: none yet
	LogLevel        int                    // that its database knows; 0: not known
	LogBytes        int64                  // size of the log on disk
	Silent          bool                   // the log is full, and the region does not vote
}

// Examine returns what is wrong according to this region itself. It asks nobody. warnings
// are findings that HEALTH does not show.
func (r *Region) Examine(warnings ...health.Problem) Examined {
	status, found := r.main.Assess()
	full, _ := r.main.Space().Disk().Room()
	e := Examined{LogLevel: status.LogLevel, LogBytes: r.main.Space().Disk().Bytes(), Silent: full}
	if status.Incarnation != 0 {
		e.ReplicationSlot = pgserver.InstanceName(status.Incarnation)
	}
	add := func(severity string, kind health.Kind, p health.Problem) {
		e.Findings = append(e.Findings, &diagnosispb.Finding{Severity: severity, Region: r.cfg.Region, Check: "health", Code: string(kind),
			Problem: p.Text, Fix: p.Fix, Section: string(p.Section)})
	}
	for _, p := range found.Errors() {
		add(diagnosis.SeverityError, p.Kind, p.Problem)
	}
	for _, p := range found.Notes() {
		add(diagnosis.SeverityWarning, p.Kind, p.Problem)
	}
	for _, p := range warnings {
		if p.Text != "" {
			add(diagnosis.SeverityWarning, "", p)
		}
	}
	if status.Discarded != "" {
		add(diagnosis.SeverityWarning, "", health.Of("transactions that had committed there only were discarded: "+
			"look at the file, run on the leader what still makes sense, and move the file away", fixes.ShowFile.Text(status.Discarded)).In(health.Discarded))
	}
	return e
}

// addToStatus fills in what the status of every shard says about the database.
func (r *Region) addToStatus(name string, status *admin.RegionStatus) {
	status.Discarded = r.discarded.newest(r.cfg.DataDir)
	r.mu.Lock()
	defer r.mu.Unlock()
	status.LogLevel = r.logLevel
	if r.database.lowLevel != 0 {
		status.Unfit = unfitForLevel
	}
	if name == r.main.Name() {
		status.IndexBuilds = r.indexBuilds()
	}
}

// reportHealth is a health.Source for the problems that follow from the region's state, or whose
// text depends on the time.
func (r *Region) reportHealth(name string, now time.Time, p *health.Report) {
	p.Add(health.RegionsDiffer, r.lowLevelProblem())
	for _, refusal := range r.others.TooOld() {
		p.Add(health.LogLevel, health.Of(refusal, fixes.StopForUpgrade.Text()))
	}
	p.Add(health.Divergent, health.Of(r.database.divergent, health.FollowStatus).In(r.database.section))
	p.Add(health.NoSoundDatabase, health.Of(r.noSoundDatabase()))
	if from := r.shards.AdoptedFrom(); from != "" {
		p.Add(health.AwaitsCopies, health.Of("the cluster goes on with the database of "+from+", and takes writes when enough regions are seeded from it",
			"paxosctl recover plan --from-database "+from+"   # only to take writes without those copies"))
	}
	p.Add(health.SeedingFailed, health.Of(r.seeding.Problem(), health.ShowLog))
	if name == r.main.Name() {
		problem := health.Of(r.cannotSeed())
		if p.Add(health.Unseedable, problem); r.seeding.ServerTooOld() {
			p.Add(health.ServerTooOld, problem)
		}
	}
	p.Add(health.Seeding, health.Of(r.seeding.String(), health.FollowStatus))
	p.Add(health.RequestedSeedingFailed, health.Of(r.askedInVain(), health.ShowLog))
	if u := r.unapplied; !u.since.IsZero() && now.Sub(u.since) > unappliedLong {
		p.Add(health.RemoteApply, health.Of("commits with synchronous_commit = remote_apply wait for region "+u.region+", which has not applied them", health.ShowStatus))
	}
	r.reportLostFeatures(p)
	p.Add(health.AsyncCommits, health.Of(r.notWaiting.String(), fixes.SearchServerLog.Text("canceling wait for synchronous replication")+"   # or its translation, if lc_messages is not English"))
	r.carried.Report(p)
}
