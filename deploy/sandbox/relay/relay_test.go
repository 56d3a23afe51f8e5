package relay

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"
)

// serve runs a server that hands each connection to handle until the test ends.
func serve(t *testing.T, handle func(*net.TCPConn)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go handle(c.(*net.TCPConn))
		}
	}()
	return l.Addr().String()
}

func echo(c *net.TCPConn) {
	defer c.Close()
	// Not as TCP connections: the pipes of splice would be counted as left behind.
	_, _ = io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c})
}

func open(t *testing.T, target string, w *Wire) *Relay {
	t.Helper()
	r, err := Listen("127.0.0.1:0", target, w)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

func dial(t *testing.T, address string) *net.TCPConn {
	t.Helper()
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c.(*net.TCPConn)
}

// ping sends one byte and waits for its echo.
func ping(c net.Conn, timeout time.Duration) (time.Duration, error) {
	begin := time.Now()
	// The byte is sent however short the timeout is.
	if err := errors.Join(c.SetWriteDeadline(begin.Add(time.Minute)), c.SetReadDeadline(begin.Add(timeout))); err != nil {
		return 0, err
	}
	if _, err := c.Write([]byte{1}); err != nil {
		return 0, err
	}
	_, err := io.ReadFull(c, make([]byte, 1))
	return time.Since(begin), err
}

// overshoots pings over a wire and returns, sorted, by how much each round trip
// was longer than the wire's.
func overshoots(t testing.TB, c net.Conn, want time.Duration, count int) []time.Duration {
	t.Helper()
	var over []time.Duration
	for range count {
		d, err := ping(c, time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		if d < want {
			t.Fatalf("a round trip took %v, less than %v", d, want)
		}
		over = append(over, d-want)
		time.Sleep(time.Duration(rand.IntN(2000)) * time.Microsecond) // out of step with any tick
	}
	slices.Sort(over)
	return over
}

// BenchmarkRoundTrip measures how much longer they are; here the tests of other
// packages keep the machine busy.
func TestRoundTripsAreNoShorterThanTheWire(t *testing.T) {
	for _, want := range []time.Duration{12 * time.Millisecond, 25500 * time.Microsecond} {
		c := dial(t, open(t, serve(t, echo), NewWire(want/2)).Addr())
		over := overshoots(t, c, want, 50)
		t.Logf("round trip of %v: p10 +%v, p50 +%v, p98 +%v", want, over[len(over)/10], over[len(over)/2], over[len(over)*98/100])
	}
}

// BenchmarkRoundTrip measures how much longer round trips are than they should be. On
// an idle machine the median is less than 0.3 ms.
func BenchmarkRoundTrip(b *testing.B) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			echo(c.(*net.TCPConn))
		}
	}()
	const want = 25 * time.Millisecond
	r, err := Listen("127.0.0.1:0", l.Addr().String(), NewWire(want/2))
	if err != nil {
		b.Fatal(err)
	}
	defer r.Close()
	c, err := net.Dial("tcp", r.Addr())
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	overshoots(b, c, want, 1) // the handshake's
	var all []time.Duration
	for b.Loop() {
		all = append(all, overshoots(b, c, want, 1)...)
	}
	slices.Sort(all)
	b.ReportMetric(float64(all[len(all)/2].Microseconds()), "p50-over-µs")
	b.ReportMetric(float64(all[len(all)*99/100].Microseconds()), "p99-over-µs")
}

func TestTheFirstByteWaitsForTheHandshake(t *testing.T) {
	const roundTrip = 20 * time.Millisecond
	r := open(t, serve(t, echo), NewWire(roundTrip/2))
	begin := time.Now()
	c := dial(t, r.Addr())
	if _, err := ping(c, time.Minute); err != nil {
		t.Fatal(err)
	}
	if d := time.Since(begin); d < 2*roundTrip {
		t.Errorf("connecting and a round trip took %v, want %v at least", d, 2*roundTrip)
	}
}

// Bytes do not wait for those before them, neither to get on the wire nor to get off it. On this
// wire each such wait would take an hour.
func TestTheWireIsPipelined(t *testing.T) {
	const oneWay, count = time.Hour, 40
	accepted := make(chan *net.TCPConn, 1)
	target := serve(t, func(c *net.TCPConn) { accepted <- c })
	l := &link{relay: open(t, target, NewWire(oneWay)), near: dial(t, target)}
	caller := <-accepted
	defer caller.Close()
	line, alarm, err := l.line()
	if err != nil {
		t.Fatal(err)
	}
	var carrying sync.WaitGroup
	defer carrying.Wait()
	defer l.close()
	carrying.Go(func() { l.fill(line, l.near) })
	held := func() int {
		line.mu.Lock()
		defer line.mu.Unlock()
		return line.held
	}
	for i := range count {
		if _, err := caller.Write([]byte{1}); err != nil {
			t.Fatal(err)
		}
		for deadline := time.Now().Add(time.Minute); held() == i; time.Sleep(100 * time.Microsecond) {
			if time.Now().After(deadline) {
				t.Fatalf("byte %d does not get on the wire while others are on it", i+1)
			}
		}
	}
	line.mu.Lock()
	for i := range line.marks { // the hour passes
		line.marks[i].due = line.marks[i].due.Add(-oneWay)
	}
	line.mu.Unlock()
	carrying.Go(func() { l.drain(line, alarm, l.near) })
	_ = caller.SetReadDeadline(time.Now().Add(time.Minute))
	if n, err := io.ReadFull(caller, make([]byte, count)); err != nil {
		t.Errorf("%d of %d bytes arrive one way after they were sent: %v", n, count, err)
	}
}

func TestThroughputAtEightyMilliseconds(t *testing.T) {
	for _, oneWay := range []time.Duration{0, 40 * time.Millisecond} {
		received := make(chan []byte, 1)
		const size = 64 << 20
		want := make([]byte, 1<<20)
		for i := range want {
			want[i] = byte(rand.Uint32())
		}
		target := serve(t, func(c *net.TCPConn) {
			defer c.Close()
			block, bad := make([]byte, len(want)), 0
			for range size / len(want) {
				if _, err := io.ReadFull(c, block); err != nil {
					return
				}
				if !bytes.Equal(block, want) {
					bad++
				}
			}
			received <- []byte{byte(bad)}
		})
		c := dial(t, open(t, target, NewWire(oneWay)).Addr())
		begin := time.Now()
		go func() {
			for range size / len(want) {
				if _, err := c.Write(want); err != nil {
					return
				}
			}
		}()
		select {
		case bad := <-received:
			if bad[0] != 0 {
				t.Errorf("%d blocks arrived changed", bad[0])
			}
		case <-time.After(time.Minute):
			t.Fatal("the bytes did not arrive in a minute: a window of 64 KiB would take 80 s")
		}
		t.Logf("%v one way: %.0f MB/s", oneWay, float64(size)/1e6/time.Since(begin).Seconds())
	}
}

func TestALineIsBounded(t *testing.T) {
	stuck := make(chan *net.TCPConn, 1)
	target := serve(t, func(c *net.TCPConn) { stuck <- c }) // reads nothing
	c := dial(t, open(t, target, NewWire(time.Millisecond)).Addr())
	if err := c.SetWriteBuffer(64 << 10); err != nil {
		t.Fatal(err)
	}
	block := make([]byte, 1<<20)
	sent := 0
	for sent < 256<<20 {
		_ = c.SetWriteDeadline(time.Now().Add(500 * time.Millisecond))
		n, err := c.Write(block)
		sent += n
		if errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("%d MiB went before the sender had to wait", sent>>20)
	// The kernel's buffers of two connections come on top, which it sizes as it likes.
	if sent >= 256<<20 {
		t.Errorf("%d bytes went to a receiver that reads none", sent)
	}
	(<-stuck).Close()
}

func TestACutWireIsSilentAndLosesNothing(t *testing.T) {
	for _, oneWay := range []time.Duration{0, 5 * time.Millisecond} {
		t.Run(oneWay.String(), func(t *testing.T) {
			w := NewWire(oneWay)
			r := open(t, serve(t, echo), w)
			old := dial(t, r.Addr())
			if _, err := ping(old, time.Minute); err != nil {
				t.Fatal(err)
			}
			w.Cut()
			if d, err := ping(old, 100*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("over a cut wire a round trip took %v, %v", d, err)
			}
			fresh := dial(t, r.Addr())
			if d, err := ping(fresh, 100*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("over a new connection on a cut wire a round trip took %v, %v", d, err)
			}
			w.Mend()
			for name, c := range map[string]net.Conn{"old": old, "fresh": fresh} {
				_ = c.SetDeadline(time.Now().Add(time.Minute))
				if _, err := io.ReadFull(c, make([]byte, 1)); err != nil { // the echo of bytes sent during the cut
					t.Errorf("%s connection after mending: %v", name, err)
				}
				if _, err := ping(c, time.Minute); err != nil {
					t.Errorf("%s connection after mending: %v", name, err)
				}
			}
		})
	}
}

func TestACutWireStaysSilent(t *testing.T) {
	for _, oneWay := range []time.Duration{0, time.Millisecond} {
		w := NewWire(oneWay)
		arrived := make(chan struct{}, 1<<16)
		target := serve(t, func(c *net.TCPConn) {
			buffer := make([]byte, 1)
			for {
				if _, err := c.Read(buffer); err != nil {
					return
				}
				arrived <- struct{}{}
			}
		})
		c := dial(t, open(t, target, w).Addr())
		stop, stopped := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(stopped)
			for {
				select {
				case <-stop:
					return
				case <-time.After(100 * time.Microsecond):
					_ = c.SetWriteDeadline(time.Now().Add(10 * time.Millisecond))
					_, _ = c.Write([]byte{1})
				}
			}
		}()
		for range 10 {
			<-arrived
		}
		w.Cut()
		// The receiver still gets what the kernel had in its buffer at that moment;
		// after that nothing arrives, although the sender continues.
		for quiet, limit := false, time.After(time.Minute); !quiet; {
			select {
			case <-arrived:
			case <-time.After(200 * time.Millisecond):
				quiet = true
			case <-limit:
				t.Fatalf("%v one way: bytes still arrive a minute after the cut", oneWay)
			}
		}
		w.Mend()
		select {
		case <-arrived: // so the silence was the cut's
		case <-time.After(time.Minute):
			t.Errorf("%v one way: nothing arrives after mending", oneWay)
		}
		close(stop)
		<-stopped
	}
}

func TestEndsArePassedOn(t *testing.T) {
	for _, oneWay := range []time.Duration{0, 5 * time.Millisecond} {
		w := NewWire(oneWay)
		ends := make(chan error, 1)
		target := serve(t, func(c *net.TCPConn) {
			defer c.Close()
			_, err := io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c})
			ends <- err
			_, _ = c.Write([]byte("bye"))
		})
		r := open(t, target, w)

		half := dial(t, r.Addr())
		if err := half.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if err := <-ends; err != nil {
			t.Errorf("%v: a half-close arrived as %v", oneWay, err)
		}
		_ = half.SetReadDeadline(time.Now().Add(time.Minute))
		if b, err := io.ReadAll(half); string(b) != "bye" || err != nil {
			t.Errorf("%v: after a half-close came %q, %v", oneWay, b, err)
		}

		reset := dial(t, r.Addr())
		if _, err := ping(reset, time.Minute); err != nil {
			t.Fatal(err)
		}
		abort(reset)
		if err := <-ends; !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%v: a reset arrived as %v", oneWay, err)
		}
	}
}

func TestATargetThatDoesNotListenResets(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gone := l.Addr().String()
	l.Close()
	c, err := net.Dial("tcp", open(t, gone, NewWire(time.Millisecond)).Addr())
	if err == nil { // else the reset came before Dial had returned
		defer c.Close()
		_ = c.SetReadDeadline(time.Now().Add(time.Minute))
		_, err = c.Read(make([]byte, 1))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a connection without a listener ended with %v", err)
	}
}

func TestCloseLeavesNothing(t *testing.T) {
	target := serve(t, echo)
	descriptors := func() int {
		entries, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		return len(entries)
	}
	goroutines, files := runtime.NumGoroutine(), descriptors()
	for _, oneWay := range []time.Duration{0, 5 * time.Millisecond} {
		for _, cut := range []bool{false, true} {
			w := NewWire(oneWay)
			r, err := Listen("127.0.0.1:0", target, w)
			if err != nil {
				t.Fatal(err)
			}
			var conns []net.Conn
			for range 5 {
				c, err := net.Dial("tcp", r.Addr())
				if err != nil {
					t.Fatal(err)
				}
				if _, err := ping(c, time.Minute); err != nil {
					t.Fatal(err)
				}
				_, _ = c.Write(make([]byte, 1<<16))
				conns = append(conns, c)
			}
			if cut {
				w.Cut()
			}
			r.Close()
			for _, c := range conns {
				c.Close()
			}
		}
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) { // the echo server's ends
		g, f := runtime.NumGoroutine(), descriptors()
		if g <= goroutines && f <= files {
			return
		}
		if time.Now().After(deadline) {
			stacks := make([]byte, 1<<16)
			t.Fatalf("%d goroutines and %d files more than before\n%s", g-goroutines, f-files, stacks[:runtime.Stack(stacks, true)])
		}
	}
}

func TestRateIsThatOfTheWire(t *testing.T) {
	wire := NewWire(0)
	address := open(t, serve(t, echo), wire).Addr()
	wire.SetRate(100_000)
	began := time.Now()
	for range 2 { // connections, which share it
		c := dial(t, address)
		go c.Write(make([]byte, 10_000))
		t.Cleanup(func() { c.Close() })
		defer io.ReadFull(c, make([]byte, 10_000))
	}
	c := dial(t, address)
	if _, err := c.Write(make([]byte, 20_000)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 20_000)); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took < 200*time.Millisecond {
		t.Errorf("20000 of 40000 bytes took %v at 100000 a second", took)
	}
	wire.SetRate(1) // the rest would take days
	wire.SetRate(0)
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	go c.Write(make([]byte, 500_000))
	if _, err := io.ReadFull(c, make([]byte, 500_000)); err != nil {
		t.Fatalf("without a limit: %v", err)
	}
}

func TestOneDirectionIsHeldBack(t *testing.T) {
	for _, oneWay := range []time.Duration{0, 2 * time.Millisecond} {
		t.Run(oneWay.String(), func(t *testing.T) {
			heard := make(chan byte, 16)
			target := serve(t, func(c *net.TCPConn) {
				b := make([]byte, 1)
				for {
					if _, err := c.Read(b); err != nil {
						return
					}
					heard <- b[0]
					if _, err := c.Write(b); err != nil {
						return
					}
				}
			})
			r := open(t, target, NewWire(oneWay))
			c := dial(t, r.Addr())
			if _, err := ping(c, time.Minute); err != nil {
				t.Fatal(err)
			}
			<-heard
			r.Hold(false, true)
			if d, err := ping(c, 100*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("an answer came back after %v, %v", d, err)
			}
			select {
			case <-heard:
			case <-time.After(time.Minute):
				t.Fatal("what was sent in the other direction did not arrive")
			}
			r.Hold(true, false)
			_ = c.SetDeadline(time.Now().Add(time.Minute))
			if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
				t.Errorf("what was held back does not arrive: %v", err)
			}
			if _, err := ping(c, 100*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("with its own direction held a round trip came about: %v", err)
			}
			r.Hold(false, false)
			_ = c.SetDeadline(time.Now().Add(time.Minute))
			if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
				t.Errorf("what was held back does not arrive: %v", err)
			}
			r.Reset()
			if _, err := ping(c, time.Minute); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("after a reset: %v", err)
			}
			if _, err := ping(dial(t, r.Addr()), time.Minute); err != nil {
				t.Errorf("a new connection after a reset: %v", err)
			}
		})
	}
}
