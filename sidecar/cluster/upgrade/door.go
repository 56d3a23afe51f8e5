package upgrade

import (
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
)

// lastRelease is the release whose log level is catalog.LevelMin.
const lastRelease = "0.10"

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

// Admit is for peer.Config. It keeps the replicas of older releases, whose hello states no level, out of the consensus groups.
func Admit(replica paxosgroup.ReplicaID, logLevelMax uint32) error {
	if err := CheckRelease(fmt.Sprintf("with replica %d", replica), logLevelMax); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return nil
}
