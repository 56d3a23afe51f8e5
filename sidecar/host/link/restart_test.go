package link

import (
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"quorate/test/skip"
)

// A connection is written to ten times a second for 13 s.
func TestWhenBBRIsRestarted(t *testing.T) {
	const tenth = time.Second / 10
	for _, tc := range []struct {
		name string
		info func(tenths int) unix.TCPInfo
		want []int // in tenths of a second
	}{
		{"small messages", func(int) unix.TCPInfo { return unix.TCPInfo{} }, []int{30, 60, 90, 120}},
		{"an upload", func(int) unix.TCPInfo { return unix.TCPInfo{Notsent_bytes: unsentBytesMax} }, nil},
		{"an upload with gaps", func(n int) unix.TCPInfo { return unix.TCPInfo{Notsent_bytes: uint32(n % 20 / 18)} }, nil},
		{"a burst", func(n int) (info unix.TCPInfo) {
			if n == 58 {
				info.Notsent_bytes = 1
			}
			return info
		}, []int{30, 88, 118}},
		{"a lost packet", func(n int) (info unix.TCPInfo) {
			if n == 30 {
				info.Ca_state = 3
			}
			return info
		}, []int{32, 62, 92, 122}},
	} {
		began := time.Now()
		s := restartSchedule{calmSince: began}
		var got []int
		for n := range 130 {
			if s.isDue(began.Add(time.Duration(n)*tenth), func() *unix.TCPInfo { return new(tc.info(n)) }) {
				got = append(got, n)
			}
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: restarted after %v tenths of a second, want %v", tc.name, got, tc.want)
		}
	}
}

// The kernel shows a restart by BBR's first phase, the only one that sends at over twice the measured rate.
func TestBothEndsRestartBBR(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	d := new(Dialer)
	dialled, err := d.Dial(t.Context(), l.Addr().String(), Use{})
	if err != nil {
		t.Fatal(err)
	}
	defer dialled.Close()
	accepted, err := Listener(l).Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	if d.State(l.Addr().String()).Algorithm != BBR {
		skip.Because(t, skip.NoKernelOption, "BBR")
	}
	for _, end := range []struct {
		name     string
		from, to net.Conn
		socket   *restartingConn
	}{
		{"dialled", dialled, accepted, dialled.(*conn).restartingConn},
		{"accepted", accepted, dialled, accepted.(*acceptedConn).Conn.(*restartingConn)},
	} {
		isStarting := func() (is bool) {
			control(end.socket.TCPConn, func(fd int) {
				info, err := unix.GetsockoptTCPCCBBRInfo(fd, unix.IPPROTO_TCP, unix.TCP_CC_INFO)
				if err != nil {
					t.Fatal(err)
				}
				is = info.Pacing_gain == 0 || info.Pacing_gain > 2*256 // it is 0 until the first acknowledgement
			})
			return is
		}
		send := func(bytes int) {
			written := make(chan error)
			go func() {
				_, err := end.from.Write(make([]byte, bytes))
				written <- err
			}()
			if _, err := io.CopyN(io.Discard, end.to, int64(bytes)); err != nil {
				t.Fatal(err)
			}
			if err := <-written; err != nil {
				t.Fatal(err)
			}
		}
		for sent := 0; isStarting(); sent++ {
			if sent == 100 {
				t.Fatalf("%s: BBR has not found the rate of loopback", end.name)
			}
			send(16 << 20)
		}
		end.socket.schedule = restartSchedule{} // as if nothing had waited for long
		if send(1); !isStarting() {
			t.Errorf("%s: BBR was not restarted", end.name)
		}
	}
}
