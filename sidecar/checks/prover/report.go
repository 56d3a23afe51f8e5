package prover

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

// symptoms say of a region which proof it lacks.
var symptoms = [liveness.Proofs]string{
	liveness.Login:        "its PostgreSQL has accepted no new connection",
	liveness.Flush:        "its PostgreSQL has flushed no commit",
	liveness.Confirmation: "no commit has got from its PostgreSQL to a confirmation",
	liveness.LogDisk:      "the disk of its log or data_dir has completed no flush",
	liveness.Promotion:    "its data_dir has taken no file",
	liveness.Tablespaces:  "a tablespace of its PostgreSQL has completed no write",
}

// showStuck lists the processes that are stopped or wait for a disk.
const showStuck = "ps -eLo stat,pid,wchan:32,args | grep '^[DT]'; dmesg | tail"

// overdue lists the proofs that are, causes before their consequences. The caller holds mu.
func (p *Prover) overdue() (proofs []liveness.Proof) {
	for _, proof := range []liveness.Proof{liveness.LogDisk, liveness.Promotion, liveness.Flush, liveness.Login, liveness.Tablespaces, liveness.Confirmation} {
		if p.monitor.Overdue(proof) {
			proofs = append(proofs, proof)
		}
	}
	return proofs
}

// reportHealth is a health.Source.
func (p *Prover) reportHealth(_ string, _ time.Time, r *health.Report) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, proof := range p.overdue() {
		if consequence := proof == liveness.Confirmation || proof == liveness.Promotion; i == 0 || !consequence {
			show := showStuck
			if proof == liveness.Confirmation && p.outpaced() {
				show = "ss -tin"
			}
			r.Add(health.Stalled, health.Of("the region is stalled: "+p.symptom(proof), show))
		}
	}
}

// teller logs the beginning and the end of a stall. It has a goroutine of its own, because the log may be on the disk that hangs.
type teller struct {
	prover *Prover
	told   bool
}

func (t *teller) logChanges() {
	p := t.prover
	p.mu.Lock()
	overdue, reason := p.overdue(), ""
	if len(overdue) > 0 {
		reason = p.symptom(overdue[0])
	}
	p.mu.Unlock()
	switch {
	case len(overdue) > 0 && !t.told:
		p.cfg.Logger.Error("region is stalled: it leaves the lead to another region if one is steady", "proof", overdue[0].String(), "reason", reason)
	case len(overdue) == 0 && t.told:
		p.cfg.Logger.Info("region is no longer stalled")
	}
	t.told = len(overdue) > 0
}

func (p *Prover) exportMetrics() {
	for proof := range liveness.Proofs {
		if proof != liveness.LogDisk && !p.cfg.Region.Own().HasDatabase() {
			continue
		}
		promauto.With(p.cfg.Registry).NewGaugeFunc(prometheus.GaugeOpts{
			Name: "quorate_proof_age_seconds", ConstLabels: prometheus.Labels{"proof": proof.String()},
			Help: "Time since this region last proved a step that clients need: login, flush, confirmation, log_disk, promotion or tablespaces.",
		}, func() float64 {
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.monitor.Age(proof).Seconds()
		})
	}
}
