package shardlog

import (
	"errors"
	"net"
	"reflect"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
)

// truncatedGroup has the slots after a base, up to 9.
type truncatedGroup struct{ base paxosgroup.Slot }

func openingAt(slot paxosgroup.Slot) paxosgroup.Delivered {
	return paxosgroup.Delivered{Slot: slot, Verdict: paxosgroup.Verdict(1 + slot%2), Entry: paxosgroup.Entry{
		Kind: paxosgroup.KindOpening, Term: paxosgroup.Ballot{Counter: 2, Replica: 3}, Number: 4, Region: "r2", Incarnation: 5, Payload: []byte{byte(slot)},
	}}
}

func (g truncatedGroup) Read(from paxosgroup.Slot, _ int) ([]paxosgroup.Delivered, error) {
	if from <= g.base {
		return nil, runner.ErrCompacted
	}
	return []paxosgroup.Delivered{openingAt(from)}, nil
}

func (g truncatedGroup) Chosen() (paxosgroup.Slot, <-chan struct{}) { return 9, nil }

func (g truncatedGroup) Status() paxosgroup.Status {
	return paxosgroup.Status{Base: g.base, Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1"}, {ID: 2, Region: "r2"}, {ID: 3, Region: "r3"}}}}
}

type connections map[string]*grpc.ClientConn

func (c connections) Conn(region string) (*grpc.ClientConn, error) {
	if c[region] == nil {
		return nil, errors.New("down")
	}
	return c[region], nil
}

func TestReadingFromOtherRegions(t *testing.T) {
	others := connections{}
	remote := &Remote{Clients: others, ClusterID: 1, Region: "r1", RecoveryGap: func(string) paxosgroup.Slot { return 4 }}
	for region, base := range map[string]paxosgroup.Slot{"r2": 5, "r3": 2} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		remote.Register(server, func(string) (Group, error) { return truncatedGroup{base}, nil })
		go server.Serve(listener)
		defer server.Stop()
		if others[region], err = grpc.NewClient("passthrough:///"+listener.Addr().String(), grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials())); err != nil {
			t.Fatal(err)
		}
		defer others[region].Close()
	}
	next := func(from paxosgroup.Slot) ([]Entry, error) {
		return NewReader(remote.Behind(t.Context(), "main", truncatedGroup{7}), from).Next(t.Context(), 1)
	}
	for slot := paxosgroup.Slot(3); slot <= 9; slot++ {
		if entries, err := next(slot); err != nil || !reflect.DeepEqual(entries[0].Delivered, openingAt(slot)) {
			t.Errorf("slot %d: %+v, %v", slot, entries, err)
		}
	}
	if _, err := next(2); !reflect.DeepEqual(err, &TruncatedError{Base: 2}) {
		t.Errorf("a slot that no region has: %v", err)
	}
	sinceRecovery := remote.SinceRecovery().Behind(t.Context(), "main", truncatedGroup{7})
	if _, err := sinceRecovery.Read(4, 1); !reflect.DeepEqual(err, &TruncatedError{Base: 4}) {
		t.Errorf("a slot from before a recovery: %v", err)
	}
	if _, err := sinceRecovery.Read(5, 1); err != nil {
		t.Errorf("the first slot after a recovery: %v", err)
	}
	delete(others, "r3")
	if _, err := next(4); !reflect.DeepEqual(err, &UnreachableError{Regions: []string{"r3"}}) {
		t.Errorf("a slot that a region which is down may have: %v", err)
	}
	if base, err := remote.LowestBase(t.Context(), "main", truncatedGroup{7}); base != 5 || err == nil {
		t.Errorf("the lowest base while a region is down: %d, %v", base, err)
	}
	remote.IsGateway = func(m paxosgroup.Member) bool { return m.Region == "r3" }
	if _, err := next(4); !reflect.DeepEqual(err, &TruncatedError{Base: 5}) {
		t.Errorf("a slot that only a gateway which is down may have: %v", err)
	}
}
