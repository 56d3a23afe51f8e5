package region

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/replication/capture"
	"quorate/replication/pgsession"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
)

// Examined is what the shard knows about its region when somebody examines the region.
type Examined struct {
	Findings        []*diagnosispb.Finding // the problems in HEALTH, each with its fix
	ReplicationSlot string                 // the name of its database's slot; empty if there is none yet
	LogLevel        int                    // the level that its database knows; 0 if it is not known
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
		p.Add(health.RemoteApply,
			health.Of("commits with synchronous_commit = remote_apply wait for region "+u.region+", which has not applied them", health.ShowStatus))
	}
	r.reportLostFeatures(p)
	p.Add(health.AsyncCommits, health.Of(r.notWaiting.String(),
		fixes.SearchServerLog.Text("canceling wait for synchronous replication")+"   # or its translation, if lc_messages is not English"))
	r.carried.Report(p)
}

// metrics are the Prometheus metrics that admin does not derive from the status.
type metrics struct {
	commitSeconds prometheus.Histogram
	notWaiting    prometheus.Counter
	healed        prometheus.Counter
	holdups       prometheus.Counter
	decodedAgain  *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	decodedAgain := f.NewCounterVec(prometheus.CounterOpts{
		Name: "quorate_large_transactions_decoded_again_total",
		Help: "Times that this region gave up sending large transactions while they ran, and had the server decode them again at their commit.",
	}, []string{"reason"})
	for _, reason := range capture.Reasons {
		decodedAgain.WithLabelValues(string(reason))
	}
	return &metrics{
		decodedAgain: decodedAgain,
		commitSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "quorate_commit_seconds",
			Help:    "Time from the capture of a local commit to its confirmation to PostgreSQL.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 16),
		}),
		healed: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_replay_images_total",
			Help: "Times that this region's database was replaced by another region's image because replay had stopped.",
		}),
		holdups: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_large_transaction_holdups_total",
			Help: "Large transactions of this region behind which another commit waited for a second or more.",
		}),
		notWaiting: f.NewCounter(prometheus.CounterOpts{
			Name: "quorate_commits_not_waiting_seen_total",
			Help: "Local commits seen to return before they were confirmed. Checked twice a second: a sample, not a count.",
		}),
	}
}

// exportMetrics exports what the shards and their parts count themselves.
func (r *Region) exportMetrics(reg prometheus.Registerer) {
	f := promauto.With(reg)
	counter := func(name, help string, labels prometheus.Labels, v func() uint64) {
		f.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help, ConstLabels: labels}, func() float64 { return float64(v()) })
	}
	counter("quorate_replay_retries_total",
		"Batches of replay that were begun again: another session held a lock, or a row or a schema change did not go through at once.",
		nil, func() uint64 { return r.shards.ReplayStats().Retries })
	for _, reason := range pgsession.Reasons() {
		counter("quorate_ended_sessions_total", "Sessions of clients that the sidecar ended. The log has a line for each, with the same reason.",
			prometheus.Labels{"reason": reason.String()}, reason.Ended)
	}
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_no_follower_seedable", Help: "1 while this region leads, no other database follows, and re-seeding fails."},
		r.main.NoFollowerSeedable)
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "quorate_unreplicated_databases",
		Help: "Other databases of this region's server that hold tables, which are closed to writes, or that could not be checked."},
		func() float64 { return float64(len(r.health.Current(health.OtherDatabases, time.Now()))) })
}
