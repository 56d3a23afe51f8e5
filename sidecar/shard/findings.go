package shard

import (
	"slices"

	"quorate/sidecar/diagnosis"
	"quorate/sidecar/diagnosis/diagnosispb"
	"quorate/sidecar/pgserver"
)

// Examined is what the shard knows about its region when somebody examines that.
type Examined struct {
	Findings        []*diagnosispb.Finding // the problems in HEALTH, each with its fix
	ReplicationSlot string                 // of its database; empty: none yet
	LogLevel        int                    // that its database knows; 0: not known
	LogBytes        int64                  // size of the log on disk
	Silent          bool                   // the log is full, and the region does not vote
}

// Examine returns what is wrong according to this region itself. It asks nobody.
func (s *Shard) Examine() Examined {
	r, found := s.assess()
	full, _ := s.disk.Room()
	e := Examined{LogLevel: r.LogLevel, LogBytes: s.disk.Bytes(), Silent: full}
	if r.Incarnation != 0 {
		e.ReplicationSlot = pgserver.InstanceName(r.Incarnation)
	}
	add := func(severity, text, fix string) {
		e.Findings = append(e.Findings, &diagnosispb.Finding{Severity: severity, Region: s.cfg.Region, Check: "health", Problem: text, Fix: fix})
	}
	for _, p := range slices.Concat(found.alarms, found.faults) {
		add(diagnosis.SeverityError, p.text, p.fix)
	}
	for _, p := range found.notes {
		add(diagnosis.SeverityWarning, p.text, p.fix)
	}
	if text, fix := s.feedWeakness(); text != "" {
		add(diagnosis.SeverityWarning, text, fix)
	}
	if r.Discarded != "" {
		add(diagnosis.SeverityWarning, "transactions that had committed there only were discarded: look at the file, run on the leader what still makes sense, and move the file away", "less "+r.Discarded)
	}
	return e
}
