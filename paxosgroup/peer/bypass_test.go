package peer

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"quorate/paxosgroup"
	"quorate/test/eventually"
	"quorate/test/memnet"
)

// trickle is a network on which each connection of a caller takes 10 kB a second.
type trickle struct {
	*memnet.Network
	dropsLarge atomic.Bool
}

func (n *trickle) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, address)
	return &trickleConn{Conn: conn, network: n}, err
}

type trickleConn struct {
	net.Conn
	network *trickle
	arrived atomic.Uint64
}

// Acknowledged stays behind Write, as it does where a socket holds some bytes.
func (c *trickleConn) Acknowledged() uint64 {
	const heldBytes = 2 * backlogMin
	return max(c.arrived.Load(), heldBytes) - heldBytes
}

func (c *trickleConn) Write(b []byte) (written int, err error) {
	const packetBytes = 1000
	for written < len(b) && err == nil {
		n := min(len(b)-written, packetBytes)
		if time.Sleep(time.Duration(n) * 100 * time.Microsecond); n == packetBytes && c.network.dropsLarge.Load() {
			continue
		}
		n, err = c.Conn.Write(b[written:][:n])
		written += n
		c.arrived.Add(uint64(n))
	}
	return written, err
}

// gRPC's buffer alone takes three seconds, so only the bypass is fast enough.
func TestBeatsBypassABacklogOnlyWhileItAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := &trickle{Network: &memnet.Network{}}
		t.Cleanup(func() { time.Sleep(time.Second) }) // for the last Write
		a := startNodeOn(t, memory, "c", 1, "127.0.0.1:0", nil)
		b := startNodeOn(t, memory, "c", 2, "127.0.0.1:0", nil)
		a.SetPeers(map[paxosgroup.ReplicaID]string{2: b.address})
		eventually.True(t, time.Minute, "connect", a.connected)
		time.Sleep(time.Second)
		a.Send(1, []paxosgroup.Message{message(1, 2, 1, make([]byte, 1<<20))})
		time.Sleep(time.Second)

		var sentAt paxosgroup.Instant
		arrives := func(g paxosgroup.GroupID, m paxosgroup.Message) *paxosgroup.Message {
			sentAt++
			m.From, m.To, m.SentAt = 1, 2, sentAt
			a.Send(g, []paxosgroup.Message{m})
			time.Sleep(300 * time.Millisecond)
			for _, got := range b.messages() {
				if got.Message.SentAt == sentAt {
					return &got.Message
				}
			}
			return nil
		}
		if m := arrives(1, paxosgroup.Message{Kind: paxosgroup.MsgHeartbeat, Chosen: 9, Overdue: 5, Lacks: time.Minute}); m == nil || m.Lacks != time.Minute || m.Chosen != 0 {
			t.Errorf("the report of lag has arrived as %+v", m)
		}
		for i := range 30 {
			if arrives(0, paxosgroup.Message{Kind: []paxosgroup.MessageKind{paxosgroup.MsgBeat, paxosgroup.MsgBeatAck}[i%2]}) == nil {
				t.Fatalf("beat %d has waited behind the entry", i)
			}
		}

		memory.dropsLarge.Store(true)
		defer memory.dropsLarge.Store(false)
		arrives(0, paxosgroup.Message{Kind: paxosgroup.MsgBeat}) // it follows the last bytes that arrived
		for range 10 {
			if arrives(0, paxosgroup.Message{Kind: paxosgroup.MsgBeat}) != nil {
				t.Fatal("a beat has arrived, although the entry does not advance")
			}
		}
	})
}
