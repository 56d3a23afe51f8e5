package archiver

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"quorate/sidecar/status/admin"
)

// exportMetrics exports the state of the backups. Every region has it from the one that archives.
func (a *Archiver) exportMetrics(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	gauge := func(name, help string, value func(admin.BackupView) float64) {
		auto.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return value(a.view(time.Now())) })
	}
	unix := func(t *time.Time) float64 {
		if t == nil {
			return 0
		}
		return float64(t.Unix())
	}
	lastPeriod := func(v admin.BackupView) (from, to *time.Time) {
		if n := len(v.Restorable); n > 0 {
			return &v.Restorable[n-1].From, &v.Restorable[n-1].To
		}
		return nil, nil
	}
	gauge("quorate_backup_lag_seconds", "Commits that are older than this are in the backup store.",
		func(v admin.BackupView) float64 { return v.LagSeconds })
	gauge("quorate_backup_restorable_from_timestamp_seconds", "Beginning of the latest period that the archive covers; 0: there is none.",
		func(v admin.BackupView) float64 { from, _ := lastPeriod(v); return unix(from) })
	gauge("quorate_backup_restorable_to_timestamp_seconds", "End of the latest period that the archive covers; 0: there is none.",
		func(v admin.BackupView) float64 { _, to := lastPeriod(v); return unix(to) })
	gauge("quorate_backup_last_image_timestamp_seconds", "Time of the newest image in the backup store; 0: there is none.",
		func(v admin.BackupView) float64 { return unix(v.LastImage) })
	gauge("quorate_backup_image_interval_seconds", "The setting backup.image_every.",
		func(admin.BackupView) float64 { return a.cfg.Region.Backup.ImageEvery.Seconds() })
	gauge("quorate_backup_image_bytes", "Size of all images in the backup store.",
		func(v admin.BackupView) float64 { return float64(v.ImageBytes) })
	gauge("quorate_backup_open_breaks", "Gaps and holes in the archive that no image has followed yet.",
		func(v admin.BackupView) float64 { return float64(v.OpenBreaks) })
	gauge("quorate_backup_problems", "Problems that paxosctl backup status lists.",
		func(v admin.BackupView) float64 { return float64(len(v.Problems)) })
	gauge("quorate_backup_verified_timestamp_seconds", "Time of the last verified restore; 0: there was none.",
		func(v admin.BackupView) float64 { return unix(v.Verified) })
	a.gaps = auto.NewCounter(prometheus.CounterOpts{Name: "quorate_backup_gaps_total", Help: "Stretches of the log that were truncated before this region could archive them."})
}
