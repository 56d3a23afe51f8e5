package peer

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/test/eventually"
	"quorate/test/memnet"
)

// narrow is a network on which a caller sends 100 kB a second.
type narrow struct{ *memnet.Network }

func (n narrow) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, address)
	return narrowConn{conn}, err
}

type narrowConn struct{ net.Conn }

func (c narrowConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * 10 * time.Microsecond)
	return c.Conn.Write(b)
}

// The entry takes 40 s. Its stream stays, and each beat arrives within a lease.
func TestBeatsPassALargeEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := narrow{&memnet.Network{}}
		t.Cleanup(func() { time.Sleep(time.Second) }) // for the last Write
		a := startNodeOn(t, memory, "c", 1, "127.0.0.1:0", nil)
		b := startNodeOn(t, memory, "c", 2, "127.0.0.1:0", nil)
		a.SetPeers(map[paxosgroup.ReplicaID]string{2: b.address})
		eventually.True(t, time.Minute, "connect", a.connected)
		time.Sleep(100 * time.Millisecond)
		a.Send(1, []paxosgroup.Message{message(1, 2, 1, make([]byte, 4<<20))})
		const beats = 30
		for i := range beats {
			time.Sleep(10 * time.Millisecond)
			a.Send(0, []paxosgroup.Message{{Kind: paxosgroup.MsgBeat, From: 1, To: 2}})
			if time.Sleep(time.Second); len(b.messages()) != i+1 {
				t.Fatalf("%d of %d beats have arrived", len(b.messages()), i+1)
			}
		}
		eventually.True(t, time.Minute, "the entry", func() bool { return len(b.messages()) == beats+1 })
	})
}
