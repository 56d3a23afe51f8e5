package link

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

func TestTransferIsToldFromPings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer far.Close()
		conn := &acceptedConn{Conn: near, opened: time.Now()}
		addr := conn.LocalAddr().(acceptedAddr)
		go io.Copy(io.Discard, conn)
		time.Sleep(time.Hour)
		for _, step := range []struct {
			what      string
			bytes     int
			every     time.Duration
			receiving bool
		}{
			{"pings", 60, 500 * time.Millisecond, false},
			{"a transfer at 100 kbit/s", 1400, 110 * time.Millisecond, true},
			{"pings after it", 60, 500 * time.Millisecond, false},
		} {
			for begun := time.Now(); time.Since(begun) < time.Minute; time.Sleep(step.every) {
				if _, err := far.Write(make([]byte, step.bytes)); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				if since := time.Since(begun); since > 2*transferPause && addr.Receiving() != step.receiving {
					t.Fatalf("after %v of %s, Receiving is %t", since, step.what, !step.receiving)
				}
			}
		}
	})
}
