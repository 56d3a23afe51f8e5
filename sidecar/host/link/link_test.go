package link

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

func addresses(texts ...string) (all []netip.Addr) {
	for _, text := range texts {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

// Each look-up takes 5 s, as it does behind one silent name server. Each attempt has 2 s.
func TestSlowNameServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answer atomic.Value
		answer.Store("127.0.0.1")
		n := &names{lookUp: func(ctx context.Context, _ string) ([]netip.Addr, error) {
			if time.Sleep(5 * time.Second); ctx.Err() != nil || answer.Load() == "" {
				return nil, errors.New("no answer")
			}
			return addresses(answer.Load().(string)), nil
		}}
		attempt := func() string {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			got, err := n.resolve(ctx, "r1.test")
			if err != nil {
				return "nothing"
			}
			return got[0].String()
		}
		expect := func(when, want string) {
			t.Helper()
			if got := attempt(); got != want {
				t.Errorf("%s: %s, want %s", when, got, want)
			}
		}
		expect("at first", "nothing")
		expect("after 2 s", "nothing")
		expect("after 4 s", "127.0.0.1")
		for _, next := range []struct{ answer, then string }{{"", "127.0.0.1"}, {"127.0.0.2", "127.0.0.2"}} {
			time.Sleep(time.Minute)
			answer.Store(next.answer)
			expect("before the next answer", "127.0.0.1")
			time.Sleep(6 * time.Second)
			expect("after the answer "+strconv.Quote(next.answer), next.then)
		}
		time.Sleep(time.Minute) // for the last look-up
	})
}

// deaf makes an address of loopback drop the packets for a port: it listens there, with a queue that is full.
func deaf(t *testing.T, address [4]byte, port int) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	if err := errors.Join(unix.Bind(fd, &unix.SockaddrInet4{Addr: address, Port: port}), unix.Listen(fd, 0)); err != nil {
		t.Fatal(err)
	}
	filler, err := net.Dial("tcp", netip.AddrPortFrom(netip.AddrFrom4(address), uint16(port)).String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { filler.Close() })
}

func TestEveryAddressIsTried(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.73:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).Port
	deaf(t, [4]byte{127, 0, 0, 71}, port)
	deaf(t, [4]byte{127, 0, 0, 72}, port)
	d := &Dialer{names: names{lookUp: func(context.Context, string) ([]netip.Addr, error) {
		return addresses("127.0.0.71", "127.0.0.72", "127.0.0.73"), nil
	}}}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second) // the kernel tries one address for two minutes
	defer cancel()
	address := net.JoinHostPort("r1.test", strconv.Itoa(port))
	conn, err := d.Dial(ctx, address, Use{})
	if err != nil {
		t.Fatal(err)
	}
	if conn.RemoteAddr().String() != l.Addr().String() {
		t.Errorf("connected to %v", conn.RemoteAddr())
	}
	if _, err := conn.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	conn.Close()
	if s := d.State(address); s.Segments == 0 || s.Algorithm == "" {
		t.Errorf("the link has not kept what its connection did: %+v", s)
	}
}

func TestStateOfAHistory(t *testing.T) {
	busy := Counters{SentBytes: 250_000, Segments: 200}
	lossy := Counters{SentBytes: 250_000, Segments: 200, Retransmitted: 10}
	for _, tc := range []struct {
		name    string
		samples func(age int) sample // age 0 is the newest
		want    State
	}{
		{"idle", func(int) sample { return sample{} }, State{}},
		{"busy", func(int) sample { return sample{Counters: busy} }, State{Rate: 250_000}},
		{"a burst is not a full link", func(age int) sample { return sample{Counters: busy, full: age < 5} }, State{Rate: 250_000}},
		{"paced messages are not a full link", func(int) sample { return sample{Counters: busy, waited: true} }, State{Rate: 250_000}},
		{"full", func(age int) sample { return sample{Counters: busy, full: age < 10} }, State{Rate: 250_000, Full: true}},
		{"the transfer has just ended", func(age int) sample {
			if age < 4 {
				return sample{}
			}
			return sample{Counters: busy, full: true}
		}, State{Rate: 250_000, Full: true}},
		{"lossy", func(int) sample { return sample{Counters: lossy} }, State{Rate: 250_000, Loss: 0.05}},
		{"a burst overflows the queue", func(age int) sample {
			if age%10 < 3 {
				return sample{Counters: lossy, waited: age%10 > 0}
			}
			return sample{Counters: busy}
		}, State{Rate: 250_000}},
		{"a spell of loss has passed", func(age int) sample {
			if age < 15 {
				return sample{Counters: busy}
			}
			return sample{Counters: lossy}
		}, State{Rate: 250_000}},
		{"full and lossy", func(int) sample { return sample{Counters: lossy, full: true} }, State{Rate: 250_000, Loss: 0.05, Full: true}},
		{"late answers are no loss", func(int) sample { return sample{Counters: lossy, needless: 10} }, State{Rate: 250_000}},
		{"one break", func(age int) sample { return sample{choked: max(0, 4-10*age)} }, State{}},
		{"a wrong MTU", func(age int) sample { return sample{choked: age % 3 / 2} }, State{DropsLarge: true}},
		{"entries begin to wait", func(age int) sample { return sample{entriesWait: age < 2, entriesBytes: 1000} }, State{EntriesWait: true}},
		{"entries wait", func(age int) sample { return sample{entriesWait: age < 3, entriesBytes: 1000} }, State{EntriesWait: true, EntriesRate: 1000, EntriesSince: time.Unix(998, 0)}},
	} {
		var h history
		for age := 2 * lossSamples; age >= 0; age-- {
			s := tc.samples(age)
			s.at = time.Unix(int64(1000-age), 0)
			h.add(s)
		}
		if got := h.state(); got != tc.want {
			t.Errorf("%s: %+v, want %+v", tc.name, got, tc.want)
		}
	}
}
