package runner

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/paxosgroup/slotlog/simdisk"
	"quorate/test/eventually"
)

// flushOrder observes whether the leader's sockets get a payload before its disk has flushed that.
type flushOrder struct {
	payload atomic.Pointer[[]byte]
	sent    atomic.Int32 // to how many sockets
	flushed chan int32   // receives that number at the end of the payload's flush
}

func (o *flushOrder) isIn(b []byte) bool {
	payload := o.payload.Load()
	return payload != nil && bytes.Contains(b, *payload)
}

type observedConn struct {
	net.Conn
	order *flushOrder
}

func (c observedConn) Write(b []byte) (int, error) {
	if c.order.isIn(b) {
		c.order.sent.Add(1)
	}
	return c.Conn.Write(b)
}

// slowDisk takes a millisecond for a flush, and keeps the processor meanwhile, as Go lets a system call do.
type slowDisk struct {
	slotlog.FS
	order *flushOrder
}

type slowFile struct {
	slotlog.File
	order *flushOrder
}

func (d slowDisk) OpenFile(name string, flag int, perm os.FileMode) (slotlog.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return slowFile{f, d.order}, nil
}

func (f slowFile) Datasync() error {
	pause := syscall.NsecToTimespec(time.Millisecond.Nanoseconds())
	syscall.RawSyscall(syscall.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&pause)), 0, 0)
	if f.order.payload.Load() != nil {
		select {
		case f.order.flushed <- f.order.sent.Load():
		default: // a later flush
		}
	}
	return f.File.Datasync()
}

// With one processor, as a sidecar on two cores has, gRPC writes only when the log's goroutine lets it.
func TestAcceptLeavesBeforeOwnFlushEnds(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		const replicas, commits = 5, 100
		order := &flushOrder{flushed: make(chan int32, 1)}
		c := newCluster(t, 1, func(gc *GroupConfig) { gc.Core.PreferredRegion = "r1" })
		c.open = func(id paxosgroup.ReplicaID) (diskLog, map[paxosgroup.GroupID]paxosgroup.Restored, error) {
			var disk slotlog.FS = simdisk.New(uint64(id))
			if id == 1 {
				disk = slowDisk{disk, order}
			}
			return slotlog.Open(slotlog.Config{Dir: "/log", SegmentBytes: 4 << 20, FS: disk})
		}
		c.dial = func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := c.memory.Dial(ctx, address)
			if err != nil {
				return nil, err
			}
			return observedConn{conn, order}, nil
		}
		c.startAll(replicas)
		leader := c.nodes[0].runner.Group(1)
		eventually.True(t, time.Minute, "the first replica leads", func() bool { return c.leader(1) == leader })
		time.Sleep(time.Second) // for all links

		late := 0
		for i := range commits {
			payload := fmt.Appendf(nil, "payload %d.", i)
			order.sent.Store(0)
			order.payload.Store(&payload)
			if _, _, err := leader.Propose(t.Context(), payload); err != nil {
				t.Fatal(err)
			}
			if <-order.flushed < replicas-1 {
				late++
			}
			order.payload.Store(nil)
			time.Sleep(7 * time.Millisecond)
			select {
			case <-order.flushed:
			default:
			}
		}
		// Go's scheduler promises no order: it may preempt gRPC's goroutine, for example.
		if late > commits/10 {
			t.Errorf("the leader's flush ended before all Accepts had left in %d of %d commits", late, commits)
		}
	})
}
