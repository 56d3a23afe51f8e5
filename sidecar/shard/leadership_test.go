package shard

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
)

func TestReasonsForANewLeader(t *testing.T) {
	s := newMain(&config.Config{Region: "r3"})
	s.cfg.Consensus.LeaseDuration = 1500 * time.Millisecond
	st := paxosgroup.Status{ID: 3, Leader: 2}
	for id := paxosgroup.ReplicaID(1); id <= 3; id++ {
		st.Membership.Members = append(st.Membership.Members, paxosgroup.Member{ID: id, Region: fmt.Sprintf("r%d", id)})
	}
	old := paxosgroup.Ballot{Counter: 4, Replica: 1}
	for want, ended := range map[string]paxosgroup.Ending{
		"r1 stepped down: its sidecar is shutting down":                                        {Ballot: old, Reason: ShuttingDown},
		"nothing was heard from r1 for 1.7s":                                                   {Ballot: old, Silent: 1712 * time.Millisecond},
		"no leader was heard for 3s, since this sidecar started":                               {Silent: 3 * time.Second},
		"not known in this region, which heard r1 until 100ms before; the log of r2 says more": {Ballot: old, Silent: 90 * time.Millisecond},
	} {
		st.Ended = ended
		if got := s.movedBecause(st); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestReasonsOfALeaderWithoutItsServer(t *testing.T) {
	for want, err := range map[paxosgroup.Reason]error{
		"its PostgreSQL is out of service: the database system is shutting down": fmt.Errorf("look at it: %w", &pgconn.PgError{Code: "57P03", Message: "the database system is shutting down"}),
		"its PostgreSQL does not answer: timeout":                                errors.New("PostgreSQL does not answer:\n\ttimeout"),
		"its PostgreSQL is out of service: no route":                             errors.New("no route"),
	} {
		if got := OutOfService(err); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}
