package shard

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
	"quorate/sidecar/diagnosis"
)

// problems are the findings about a region: faults, which keep it from working, and
// notes, which an operator should look at. Each list begins with the most serious one.
// alarms come before both: the cluster is in danger, although this region does its part and
// must go on getting clients.
type problems struct{ alarms, faults, notes []problem }

// problem is a finding in words, and the command or SQL that fixes it or shows more.
type problem struct{ text, fix string }

// fault adds something that keeps the region from doing its part. The same text is
// listed once.
func (p *problems) fault(text, fix string) { p.faults = withProblem(p.faults, problem{text, fix}) }

// note adds something that an operator should know although the region does its part.
func (p *problems) note(text, fix string) { p.notes = withProblem(p.notes, problem{text, fix}) }

// alarm adds something that endangers the whole cluster.
func (p *problems) alarm(text, fix string) { p.alarms = withProblem(p.alarms, problem{text, fix}) }

func withProblem(list []problem, p problem) []problem {
	if p.text == "" || slices.ContainsFunc(list, func(q problem) bool { return q.text == p.text }) {
		return list
	}
	return append(list, p)
}

func texts(list []problem) string {
	all := make([]string, len(list))
	for i := range list {
		all[i] = list[i].text
	}
	return strings.Join(all, "; ")
}

// String is the HEALTH text.
func (p *problems) String() string {
	faults, notes := texts(slices.Concat(p.alarms, p.faults)), texts(p.notes)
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

// Commands that show more, where no command fixes a problem.
const (
	showStatus   = "paxosctl status"
	followStatus = "paxosctl status --watch"
	showLog      = "journalctl -u quorate -n 50"
)

// showDisk shows how full the disks of the log are.
func (s *Shard) showDisk() string {
	return "df -h " + strings.Join(s.cfg.Log.Directories(), " ")
}

// leaderWithin is how long a sidecar that starts may need to hear of the leader.
const leaderWithin = 3 * time.Second

// leaderlessShown is how many shards without a leader are named.
const leaderlessShown = 3

// problems returns everything that is wrong now. The caller holds mu.
func (s *Shard) problems(r *admin.RegionStatus, st paxosgroup.Status) (p problems) {
	p.fault(s.health, "sudo -u postgres quorate check --config /etc/quorate/region.yaml")
	p.fault(s.cramped.problem(time.Now()), "df -h")
	p.fault(s.setUpBy.holdsUp())
	p.fault(s.upgradeBy.Problem())
	p.fault(s.tellHalt(r), "paxosctl replay list")
	p.fault(s.divergent, followStatus)
	p.fault(s.seeding.Problem(), showLog)
	if s.isMain() {
		p.fault(s.cannotSeed())
		var leaderless []string
		for _, other := range s.known[1:] {
			if h := &other.halt; h.stop != nil {
				p.fault(fmt.Sprintf("shard %s: %s", other.name, strings.TrimSuffix(h.stop.Problem+"; "+h.aid, "; ")), "paxosctl replay list")
			}
			if other.apart() && other.term.ballot.IsZero() {
				leaderless = append(leaderless, other.name)
			}
		}
		if n := len(leaderless); n > leaderlessShown {
			p.fault(fmt.Sprintf("shards %s and %s have no leader yet", strings.Join(leaderless[:leaderlessShown], ", "), diagnosis.Counted(n-leaderlessShown, "other")), showLog)
		} else {
			for _, name := range leaderless {
				p.fault(fmt.Sprintf("shard %s has no leader yet", name), showLog)
			}
		}
	}
	room := mebibytes(float64(s.cfg.Log.SegmentBytes))
	switch full, low := s.disk.Room(); {
	case full:
		p.fault("the disk of "+s.cfg.Log.Where()+" is full: this region neither votes nor leads until "+room+" are free there; it then continues by itself", s.showDisk())
	case low:
		p.fault("the disk of "+s.cfg.Log.Where()+" has no room for the next file of the log: free "+room+", or this region soon neither votes nor leads", s.showDisk())
	}
	switch {
	case r.Role == admin.RoleLeader && r.LeaseLeft == 0 && s.state != admin.StateDemoting: // a leader that is handing over has given up its lease already
		p.fault("no quorum of regions answers: writes wait", showLog)
	case (r.Role == admin.RoleCandidate || r.Leader == "") && time.Since(s.begun) < leaderWithin:
		p.fault("the sidecar has just started, and knows no leader yet", followStatus)
	case r.Role == admin.RoleCandidate || r.Leader == "":
		p.fault(s.others.Leaderless(), showLog)
	}

	p.note(s.awaited(st.Chosen), followStatus)
	p.note(s.seeding.String(), followStatus)
	p.note(s.askedInVain(), showLog)
	p.note(s.feedProblem(time.Now()))
	if s.keeper != nil {
		p.note(s.keeper.String(), fmt.Sprintf("SELECT pg_terminate_backend(%d);", s.keeper.pid))
	}
	if !s.unapplied.since.IsZero() && time.Since(s.unapplied.since) > unappliedLong {
		p.note("commits with synchronous_commit = remote_apply wait for region "+s.unapplied.region+", which has not applied them", showStatus)
	}
	if len(s.cfg.RemoteApplyRegions) > 0 && s.severalLogs() {
		p.note("remote_apply_regions has no effect beside shards: take it out of region.yaml in every region", showStatus)
	}
	if s.session != nil {
		p.note(heldUp(s.session.replay.Blocker(), s.cfg.Replay.MaxLag))
	}
	p.note(s.slowed(r.Lag))
	if s.paced > 0 {
		p.note(fmt.Sprintf("commits take up to %v longer: replay in other regions is %v behind", s.paced.Round(time.Millisecond), s.lagging.Round(time.Millisecond)), followStatus)
	}
	if keeper := s.others.Keeper(); keeper != nil {
		p.note(keeper.Problem(time.Now()), fmt.Sprintf("paxosctl cert renew --ca-dir ca %s/%[1]s.crt", s.cfg.Region))
	}
	p.note(s.notWaiting.String(), "grep -r 'canceling wait for synchronous replication' /var/log/postgresql")
	for _, other := range s.otherDatabases {
		p.note(other.Text, other.SQL())
	}
	p.note(s.levelWaits, "apt install ./quorate_VERSION_amd64.deb && systemctl restart quorate")
	p.note(s.carried.stray.String(), fmt.Sprintf("psql -h HOST -c 'COMMAND'   # HOST: the server of region %s", s.carried.stray.leader))
	p.note(s.carried.String(), "journalctl -u quorate --since -10min")
	if r.Role == admin.RoleLeader {
		others := s.followers(st)
		p.alarm(others.stranded())
		p.note(others.behind(s.cfg.Replay.MaxLag), followStatus)
		_, changes := cluster.WantedMembership(s.cfg, st.Membership)
		joining := cluster.Joining(s.cfg, st.Membership)
		switch {
		case len(changes) > 0 && joining != "":
			p.note("region "+joining+" gets its vote when it has caught up", followStatus)
		case len(changes) > 0:
			p.note("region.yaml differs from the cluster's membership; to apply it, run paxosctl member apply: "+strings.Join(changes, ", "), "paxosctl member apply --dry-run && paxosctl member apply")
		}
	}
	return p
}
