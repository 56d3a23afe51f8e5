package archiver

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/backup"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

var showLog = fixes.SearchLog.Text("archiv|backup")

const (
	// imageFailingLong is how long images must have failed before HEALTH says so. The first fails
	// while a new cluster is still being seeded.
	imageFailingLong = 30 * time.Second
	// unverifiedLong is the age from which paxosctl doctor asks for a verified restore.
	unverifiedLong = 30 * 24 * time.Hour
)

// lagLong is the lag from which HEALTH mentions the archive.
func lagLong(cfg config.Backup) time.Duration { return 3*cfg.LogEvery + 15*time.Second }

func encodeView(v admin.BackupView) []byte {
	b, _ := json.Marshal(v) // it has only strings, numbers and times
	return b
}

func (a *Archiver) describe(f facts, now time.Time) admin.BackupView {
	v := f.describe(a.cfg.Region.Backup, now)
	v.Store, v.ClusterID = a.archive.Location(), a.archive.ClusterID()
	return v
}

func (f *facts) describe(cfg config.Backup, now time.Time) admin.BackupView {
	v := admin.BackupView{
		Archiver: f.archiver, Images: len(f.images), Imaging: f.imaging,
		Restorable: []admin.PeriodView{}, Breaks: []string{}, Problems: []admin.ProblemView{},
	}
	problem := func(section health.Section, fix, format string, args ...any) {
		v.Problems = append(v.Problems, admin.ProblemView{Problem: fmt.Sprintf(format, args...), Fix: fix, Section: section})
	}
	parted := errors.Is(f.logErr, errOtherHistory)
	if parted {
		problem(health.OtherHistory, "paxosctl backup list", "nothing is backed up: %v. "+
			"If the disks were set back, move the archive to another place; if this is a copy of a cluster, give it another backup.store", f.logErr)
	}
	if !f.caughtUp.IsZero() {
		lag := now.Sub(f.caughtUp)
		switch v.LagSeconds = lag.Seconds(); {
		case lag < lagLong(cfg) || parted:
		case f.logErr != nil:
			problem("", showLog, "the archive is %v behind: %v", lag.Round(time.Second), f.logErr)
		default:
			problem("", showLog, "the archive is %v behind, because the store is slow or does not answer", lag.Round(time.Second))
		}
	}
	if f.notes.Verified != nil {
		v.Verified = &f.notes.Verified.Time
	}
	for i := range f.images {
		v.ImageBytes += f.images[i].Bytes
	}
	if newest := f.newest(); newest != nil {
		v.LastImage = f.lastImageTime(now)
		// Earlier ones stay in paxosctl backup list: nobody can mend them.
		for _, text := range backup.MisdatedImages(f.images[max(0, len(f.images)-2):], now) {
			problem(health.StoreProblem, "paxosctl doctor", "a clock is or was wrong, so a restore to a time may be refused: %s", text)
		}
		breaks, open := f.breaksAhead(&f.images[0]), f.breaksAhead(newest)
		for _, b := range breaks {
			v.Breaks = append(v.Breaks, b.String())
		}
		if v.OpenBreaks = len(open); len(open) > 0 {
			problem(health.ImageNeeded, "paxosctl backup status", "the latest commits cannot be restored until the next image is stored: %v", open[0])
		}
		if f.head != nil {
			for _, r := range backup.Ranges(f.images, breaks, f.head.Complete) {
				v.Restorable = append(v.Restorable, admin.PeriodView(r))
			}
		}
	}
	if f.imageErr != nil && now.Sub(f.imageFailing) > imageFailingLong {
		problem(health.ImageNeeded, "paxosctl backup now", "images for the backups have failed for %v: %v",
			now.Sub(f.imageFailing).Round(time.Second), f.imageErr)
	}
	for _, bad := range [][]backup.Problem{f.unusable, f.skipped} {
		if len(bad) > 0 {
			problem(health.StoreProblem, "paxosctl backup verify", "the backup store has %s, such as %v", diagnosis.Counted(len(bad), "unusable object"), bad[0])
		}
	}
	for _, region := range slices.Sorted(maps.Keys(f.regions)) {
		if differs(f.regions, region, f.archiver) {
			problem(health.StoreProblem, "paxosctl backup status", "region %s has %s, but the backups have %s: give all regions the same section backup",
				region, f.regions[region].settings, f.regions[f.archiver].settings)
		}
	}
	if f.expiryErr != nil {
		problem(health.StoreProblem, "paxosctl backup expire --dry-run", "old backups do not expire: %v", f.expiryErr)
	}
	return v
}

// view returns the state of the backups, as far as this region knows it.
func (a *Archiver) view(now time.Time) admin.BackupView {
	a.mu.Lock()
	t, news := a.term, a.heard
	a.mu.Unlock()
	if t != nil {
		f := t.known()
		v := a.describe(f, now)
		if f.surveyed.IsZero() && len(f.images) == 0 { // the store was not read in this term yet
			v.Restorable, v.Images, v.ImageBytes, v.LastImage = news.view.Restorable, news.view.Images, news.view.ImageBytes, news.view.LastImage
			v.Breaks, v.OpenBreaks, v.Verified = news.view.Breaks, news.view.OpenBreaks, news.view.Verified
		}
		return v
	}
	v, silence := news.view, now.Sub(news.at)
	v.LagSeconds += silence.Seconds()
	if silence > lagLong(a.cfg.Region.Backup) {
		v.Archiver, v.Problems = "", []admin.ProblemView{{
			Problem: fmt.Sprintf("no region has reported on backups for %v: the leader needs this release, and the section backup in its region.yaml", silence.Round(time.Second)),
			Fix:     "paxosctl version",
		}}
	}
	return v
}

// ReportHealth is a health.Source. The region that archives reports what is wrong, and the others
// that none does. That is never a fault of a region, which serves clients all the same.
func (a *Archiver) ReportHealth(shard string, now time.Time, r *health.Report) {
	if shard != admin.MainShard {
		return
	}
	if v := a.view(now); v.Archiver == "" || v.Archiver == a.cfg.Region.Region {
		for _, p := range v.Problems {
			r.Add(health.Backup, health.Of(p.Problem, p.Fix).In(p.Section))
		}
	}
}

// Weakness says, in the region that archives, that no restore was verified for a long time.
func (a *Archiver) Weakness() (text, fix string) {
	if a.leading() == nil {
		return "", ""
	}
	return unverified(a.view(time.Now()), time.Now())
}

func unverified(v admin.BackupView, now time.Time) (text, fix string) {
	const verify = "paxosctl backup verify --identity KEY_FILE --into DSN"
	switch {
	case v.Verified != nil && now.Sub(*v.Verified) > unverifiedLong:
		return "the last verified restore of the backups was on " + v.Verified.UTC().Format(time.DateOnly), verify
	case v.Verified == nil && len(v.Restorable) > 0 && now.Sub(v.Restorable[0].From) > 24*time.Hour:
		return "no restore of the backups was ever verified", verify
	}
	return "", ""
}
