package link

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// link is all connections to one address. The Dialer's mu guards it.
type link struct {
	conns     map[*conn]struct{}
	history   history
	now       sample // since the last one of history
	total     Counters
	algorithm string
	roundTrip time.Duration
}

// conn is a connection whose counters go into those of its link.
type conn struct {
	*restartingConn
	dialer *Dialer
	link   *link
	use    Use
	opened time.Time

	counted  Counters
	needless uint32 // segments that the receiver has reported as duplicates: they were late, and not lost
	refused  uint64 // microseconds in which the receiver had no room
}

func (d *Dialer) watch(address string, tcp *net.TCPConn, use Use) *conn {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := d.links[address]
	if l == nil {
		if l = (&link{conns: map[*conn]struct{}{}}); d.links == nil {
			d.links = map[string]*link{}
		}
		d.links[address] = l
	}
	c := &conn{restartingConn: restarting(tcp), dialer: d, link: l, use: use, opened: time.Now()}
	control(tcp, func(fd int) { l.algorithm, _ = unix.GetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION) })
	l.conns[c] = struct{}{}
	return c
}

const (
	// largeBytes is less than any full packet, and more than a heartbeat.
	largeBytes = 1000
	// youngFor is the age up to which a connection proves, by its handshake, that small packets still pass.
	youngFor = 10 * time.Second
)

// Close implements net.Conn.
func (c *conn) Close() error {
	c.dialer.mu.Lock()
	if _, open := c.link.conns[c]; open {
		delete(c.link.conns, c)
		info := c.count()
		if info != nil && !c.use.Ballast && time.Since(c.opened) < youngFor && info.Total_retrans >= 2 && info.Bytes_sent >= info.Bytes_retrans+info.Bytes_acked+largeBytes {
			c.link.now.choked++
		}
	}
	c.dialer.mu.Unlock()
	return c.TCPConn.Close()
}

// infoOf returns nil if the connection is closed, or the kernel does not tell.
func infoOf(conn *net.TCPConn) (info *unix.TCPInfo) {
	control(conn, func(fd int) {
		if got, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			info = got
		}
	})
	return info
}

// Acknowledged returns how many bytes the other end has received without a gap; 0 if the kernel does not tell.
func (c *conn) Acknowledged() uint64 {
	if info := infoOf(c.TCPConn); info != nil {
		return info.Bytes_acked
	}
	return 0
}

// count adds to the link what the connection has done since the last call. It returns nil if the kernel does not tell.
func (c *conn) count() *unix.TCPInfo {
	info := infoOf(c.TCPConn)
	if info == nil {
		return nil
	}
	now := Counters{SentBytes: info.Bytes_acked, ReceivedBytes: info.Bytes_received, Segments: uint64(info.Data_segs_out), Retransmitted: uint64(info.Total_retrans)}
	more := now.since(c.counted)
	needless := info.Dsack_dups - c.needless
	c.counted, c.needless = now, info.Dsack_dups
	l := c.link
	l.total.add(more)
	l.now.add(more)
	l.now.needless += uint64(needless)
	// During a break everything is sent again, and nothing arrives. That says nothing about losses.
	if more.SentBytes == 0 {
		l.now.needless += more.Retransmitted
	}
	waiting := info.Notsent_bytes > 0 && more.SentBytes > 0
	if drained := c.drained.Swap(false); waiting && info.Rwnd_limited == c.refused {
		// BBR spreads each large message over time, so bytes often wait at one moment although the link keeps up.
		l.now.waited, l.now.full = true, l.now.full || !drained
	}
	c.refused = info.Rwnd_limited
	if c.use.Entries {
		l.now.entriesWait = l.now.entriesWait || waiting
		l.now.entriesBytes += more.SentBytes
		l.roundTrip = time.Duration(info.Min_rtt) * time.Microsecond
	}
	return info
}

// Sample reads the kernel's counters of all connections. Call it every SampleEvery.
func (d *Dialer) Sample(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, l := range d.links {
		for c := range l.conns {
			c.count()
		}
		l.now.at = now
		l.history.add(l.now)
		l.now = sample{}
	}
}

// Delivered returns how many bytes have arrived at an address up to this moment, on all connections.
func (d *Dialer) Delivered(address string) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := d.links[address]
	if l == nil {
		return 0
	}
	bytes := l.total.SentBytes
	for c := range l.conns {
		bytes += max(c.Acknowledged(), c.counted.SentBytes) - c.counted.SentBytes
	}
	return bytes
}

// State returns what the samples say about the link to an address.
func (d *Dialer) State(address string) State {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := d.links[address]
	if l == nil {
		return State{}
	}
	s := l.history.state()
	s.Counters, s.Algorithm, s.RoundTrip = l.total, l.algorithm, l.roundTrip
	return s
}
