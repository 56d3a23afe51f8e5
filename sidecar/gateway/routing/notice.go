package routing

import "quorate/sidecar/cluster/sidecarpb"

// Step is how far a region is with handing over leadership.
type Step = sidecarpb.MoveNotice_Step

// The steps.
const (
	StepStay    = sidecarpb.MoveNotice_STEP_STAY
	StepPrepare = sidecarpb.MoveNotice_STEP_PREPARE
	StepHold    = sidecarpb.MoveNotice_STEP_HOLD
	StepFreeze  = sidecarpb.MoveNotice_STEP_FREEZE
	StepPark    = sidecarpb.MoveNotice_STEP_PARK
)

// Notice is what a region says to a session about handing over leadership.
type Notice struct {
	Step    Step
	To      string
	Shard   string   // beside main; empty: main
	Schemas []string // of that
}

// Advisory reports whether the notice gets no answer.
func (n Notice) Advisory() bool { return n.Step >= StepFreeze }

// NoticeFunc gives a notice to the gateway that has a session's client. It does not wait, and
// done is called at most once.
type NoticeFunc func(n Notice, done func())
