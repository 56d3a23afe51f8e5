package paxosgroup

import "testing"

// A power failure can leave a log whose last known term is another database's, although its own has written in a later one.
func TestReplicaAtRiskStandsIfItMayHaveLedLast(t *testing.T) {
	former, later := Ballot{1, 2}, Ballot{2, 3}
	for name, c := range map[string]struct {
		laterOf             Incarnation
		unsettled, abstains bool
	}{
		"it has written in the later term":     {laterOf: 1, unsettled: true},
		"it is at risk in another group only":  {laterOf: 1, abstains: true},
		"the later term is another database's": {laterOf: 3, unsettled: true, abstains: true},
	} {
		l := newLab(t, 1, false)
		l.r.SetIncarnation(1)
		l.r.cfg.AtRisk, l.r.cfg.Unsettled = func(Instant) bool { return true }, func() bool { return c.unsettled }
		l.r.judge.Judge(Entry{Kind: KindOpening, Term: former, Region: "r", Incarnation: 2})
		l.r.log.put(2).entry = Entry{Kind: KindOpening, Term: later, Region: "r", Incarnation: c.laterOf}
		if got := l.r.abstains(); got != c.abstains {
			t.Errorf("%s: abstains = %t", name, got)
		}
	}
}
