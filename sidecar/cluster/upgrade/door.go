package upgrade

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
)

// lastRelease is the release whose log level is catalog.LevelMin.
const lastRelease = "0.9"

// AnswerWithin bounds a question about another region's release. It may have to open the connection.
const AnswerWithin = 3 * time.Second

// CheckRelease refuses a sidecar that is older than the last release. logLevelMax is the highest level that it can read.
func CheckRelease(region string, logLevelMax uint32) error {
	if logLevelMax < catalog.LevelMin {
		return fmt.Errorf("the sidecar of region %s is older than release %s, and cannot work with newer ones: "+
			"stop all sidecars that are this old, then upgrade and start them", region, lastRelease)
	}
	return nil
}

// Door admits the replicas with which this one may exchange messages.
type Door struct {
	// Ask returns the answers of the regions that may have a replica.
	Ask func(context.Context, paxosgroup.ReplicaID) []*sidecarpb.RegionReply

	mu       sync.Mutex
	admitted map[paxosgroup.ReplicaID]uint64 // the start of each replica that was asked, by its random number
}

// Admit is for peer.Config. The hello of the last release states no level, like those before it, so such a replica is
// asked, once for each of its starts.
func (d *Door) Admit(replica paxosgroup.ReplicaID, start uint64, logLevelMax uint32) error {
	if logLevelMax != 0 {
		return refusal(CheckRelease(fmt.Sprintf("with replica %d", replica), logLevelMax))
	}
	d.mu.Lock()
	known := start != 0 && d.admitted[replica] == start
	d.mu.Unlock()
	if known {
		return nil
	}
	// The question outlasts the stream, so that on a slow link the next stream finds the answer.
	for _, answer := range d.Ask(context.Background(), replica) {
		if paxosgroup.ReplicaID(answer.ReplicaId) != replica {
			continue
		}
		if err := CheckRelease(answer.Region, answer.LogLevelMax); err != nil {
			return refusal(err)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.admitted == nil {
			d.admitted = map[paxosgroup.ReplicaID]uint64{}
		}
		d.admitted[replica] = start
		return nil
	}
	return status.Errorf(codes.Unavailable, "replica %d has not answered which release it runs: check that the regions reach each other at listen.peer", replica)
}

func refusal(err error) error {
	if err == nil {
		return nil
	}
	return status.Error(codes.FailedPrecondition, err.Error())
}
