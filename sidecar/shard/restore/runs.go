package restore

import (
	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
)

// readRuns finds the transactions that were running when the image was taken, and have pieces before it. If the
// archive lacks that part of a log, they stay unknown, and a restore ends before their commits.
func (s *survey) readRuns() error {
	for group, after := range s.h.image.Needs() {
		l := s.logs[group]
		runs, err := s.runsBetween(group, after, l.reach)
		if err != nil && !lasting(err) {
			return err
		}
		l.runs = runs
	}
	return nil
}

func (s *survey) runsBetween(group paxosgroup.GroupID, after, last paxosgroup.Slot) (runs shardlog.Runs, err error) {
	for after < last {
		entries, err := s.read(group, after+1)
		if err != nil {
			return nil, err
		}
		for _, d := range entries[:min(len(entries), int(last-after))] {
			if after = d.Slot; d.Verdict != paxosgroup.Effective {
				continue
			}
			var p entry.Payload
			if d.Entry.Kind == paxosgroup.KindData {
				if p, err = entry.Decode(d.Entry.Payload); err != nil {
					return nil, err
				}
			}
			runs.Learn(&d, &p)
			if group == backup.MainGroup && !p.Type.IsCommit() { // the image has the effects of commits
				s.mentions.learn(d.Slot, &p)
			}
		}
	}
	return runs, nil
}
