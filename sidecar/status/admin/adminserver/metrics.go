package adminserver

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// StatusMetrics exports the state of this region, for alerts.
type StatusMetrics struct{ Backend admin.Backend }

var (
	writableDesc  = prometheus.NewDesc("quorate_writable", "1: this region leads and takes writes.", nil, nil)
	healthyDesc   = prometheus.NewDesc("quorate_healthy", "0: something is wrong; paxosctl status says what, and what to do.", nil, nil)
	problemDesc   = prometheus.NewDesc("quorate_health_problem", "1: the HEALTH of this region has a problem with this code, which the runbook explains.", []string{"code", "severity"}, nil)
	chosenDesc    = prometheus.NewDesc("quorate_chosen_slot", "Highest slot of the log that this region knows to be chosen.", nil, nil)
	appliedDesc   = prometheus.NewDesc("quorate_applied_slot", "Slot up to which this region's database has the log.", nil, nil)
	lagDesc       = prometheus.NewDesc("quorate_replay_lag_seconds", "Age of the oldest commit that this region's database lacks, or the time that replay needs to catch up if that is longer.", nil, nil)
	roleDesc      = prometheus.NewDesc("quorate_role", "1 at the role that this region has in the Paxos group, 0 at the others.", []string{"role"}, nil)
	stateDesc     = prometheus.NewDesc("quorate_state", "1 at what this region's database is doing, 0 at the others; see STATE in paxosctl status.", []string{"state"}, nil)
	reachableDesc = prometheus.NewDesc("quorate_region_reachable", "1: the sidecar of this other region answered the one that is asked.", []string{"peer_region"}, nil)
)

var (
	allRoles  = []string{admin.RoleLeader, admin.RoleCandidate, admin.RoleFollower, admin.RoleLearner, admin.RoleWitness, admin.RoleGateway}
	allStates = []string{admin.StateStarting, admin.StateSeeding, admin.StateFollowing, admin.StatePromoting, admin.StateLeading,
		admin.StateDemoting, admin.StateRepairing, admin.StateStopped, admin.StateWitness, admin.StateGateway}
)

// Describe implements prometheus.Collector.
func (StatusMetrics) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{writableDesc, healthyDesc, problemDesc, chosenDesc, appliedDesc, lagDesc, roleDesc, stateDesc, reachableDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector. It asks the other regions how they are, and
// waits no longer for them than cluster.AnswerWithin.
func (m StatusMetrics) Collect(out chan<- prometheus.Metric) {
	status, err := m.Backend.Status(context.Background(), true)
	if err != nil {
		return
	}
	own := status.Own()
	flag := func(d *prometheus.Desc, is bool, labels ...string) {
		v := 0.0
		if is {
			v = 1
		}
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	gauge := func(d *prometheus.Desc, v float64) { out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v) }
	flag(writableDesc, own.Writable)
	flag(healthyDesc, own.Healthy)
	for _, kind := range health.All() {
		if kind != health.Unreachable { // only others say that of a region, so an alert on it would never fire
			flag(problemDesc, own.Problems.Has(kind), string(kind), string(kind.Severity()))
		}
	}
	gauge(chosenDesc, float64(own.Chosen))
	gauge(appliedDesc, float64(own.Applied))
	gauge(lagDesc, own.Lag.Seconds())
	for _, role := range allRoles {
		flag(roleDesc, own.Role == role, role)
	}
	for _, state := range allStates {
		flag(stateDesc, own.State == state, state)
	}
	for _, r := range status.Regions {
		if r.Name != own.Name {
			flag(reachableDesc, r.Reachable, r.Name)
		}
	}
}
