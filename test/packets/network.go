package packets

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const deviceMTU = 1500

var (
	loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	networks atomic.Uint32 // that this process has made
)

// Network is all that lies between some regions. It is safe for concurrent use.
type Network struct {
	number  byte // of its device, its routing table and its addresses, which are 127.number.0.0/16
	seed    uint64
	device  *os.File
	closing chan struct{}
	running sync.WaitGroup

	mu       sync.Mutex
	wires    map[[2]string]*wire // by sender and receiver
	byPort   map[uint16]*route
	byCaller map[netip.Addr]*route
	dark     map[string]bool
}

// route is how one region reaches a port of another.
type route struct {
	from, to      string
	front, port   uint16     // the port that from dials, and the one that listens
	callerAppears netip.Addr // to the server, so that its answers come back through the device
}

// New returns a network whose random losses follow from a seed. Connections begin with the given algorithm of
// congestion control. With "lock cubic" a program cannot choose another one, as if the kernel had none.
func New(seed uint64, congestion string) (*Network, error) {
	number := networks.Add(1)
	if number > 250 {
		return nil, errors.New("a process can make 250 networks")
	}
	n := &Network{number: byte(number), seed: seed, closing: make(chan struct{}),
		wires: map[[2]string]*wire{}, byPort: map[uint16]*route{}, byCaller: map[netip.Addr]*route{}, dark: map[string]bool{}}
	name := fmt.Sprint("wan", number)
	err := ip("tuntap add mode tun name "+name, fmt.Sprintf("link set %s up mtu %d txqueuelen 20000", name, deviceMTU),
		fmt.Sprintf("route add 127.0.0.0/8 dev %s src %v table %d congctl %s", name, loopback, number, congestion),
		fmt.Sprintf("rule add pref 5 iif lo to 127.%d.0.0/16 lookup %[1]d", number))
	if err != nil {
		return nil, err
	}
	for setting, value := range map[string]string{
		"conf/" + name + "/route_localnet": "1", "conf/" + name + "/accept_local": "1", "conf/" + name + "/rp_filter": "0", "conf/all/rp_filter": "0",
		"tcp_no_metrics_save": "1", // or a connection would begin with what an earlier one has learned of another link
	} {
		if err := os.WriteFile("/proc/sys/net/ipv4/"+setting, []byte(value), 0); err != nil {
			return nil, err
		}
	}
	if n.device, err = openDevice(name); err != nil {
		return nil, fmt.Errorf("open the TUN device %s: %w", name, err)
	}
	n.running.Go(n.forward)
	return n, nil
}

func openDevice(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// Close drops what is on its way, and gives the ports back.
func (n *Network) Close() error {
	close(n.closing)
	n.device.Close()
	n.running.Wait()
	return ip(fmt.Sprint("rule flush table ", n.number), fmt.Sprint("link del wan", n.number))
}

// Route has connections to the port front of 127.0.0.1 cross the link between two regions, and arrive at another
// port. A program that listens on front gets nothing any more.
func (n *Network) Route(from, to string, front, port int) error {
	n.mu.Lock()
	count := len(n.byPort) + 1
	r := &route{from: from, to: to, front: uint16(front), port: uint16(port), callerAppears: netip.AddrFrom4([4]byte{127, n.number, byte(count >> 8), byte(count)})}
	n.byPort[r.front], n.byCaller[r.callerAppears] = r, r
	n.wire(from, to)
	n.wire(to, from)
	n.mu.Unlock()
	return ip(fmt.Sprintf("rule add pref 6 iif lo ipproto tcp dport %d lookup %d", front, n.number))
}

// wire returns one direction of a link. The caller holds mu.
func (n *Network) wire(from, to string) *wire {
	w := n.wires[[2]string{from, to}]
	if w == nil {
		w = &wire{random: rand.New(rand.NewPCG(n.seed, uint64(len(n.wires)))), travelling: make(chan packet, travellingMax)}
		n.wires[[2]string{from, to}] = w
		n.running.Go(func() { n.deliver(w.travelling) })
	}
	return w
}

// Change alters both directions of the links that join all the given regions: all links if none is given, those of
// one region, or the one between two.
func (n *Network) Change(change func(*Link), regions ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for ends, w := range n.wires {
		if !slices.ContainsFunc(regions, func(r string) bool { return !slices.Contains(ends[:], r) }) {
			change(&w.Link)
		}
	}
}

// Shape gives the links that Change selects the properties of l, and keeps their delay.
func (n *Network) Shape(l Link, regions ...string) {
	n.Change(func(old *Link) {
		l.Delay = old.Delay
		*old = l
	}, regions...)
}

// SetDark drops all packets from and to a region, or carries them again. A region that is killed while it is dark
// has lost its power: nobody hears that its connections have ended.
func (n *Network) SetDark(region string, dark bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dark[region] = dark
}

// Carried returns the bytes, with their headers, that have entered the link from one region to another.
func (n *Network) Carried(from, to string) int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.wire(from, to).carried
}

// forward reads packets until the device is closed.
func (n *Network) forward() {
	buffer := make([]byte, deviceMTU)
	for {
		size, err := n.device.Read(buffer)
		if err != nil {
			return
		}
		if s := segment(buffer[:size]); s.valid() {
			n.carry(s)
		}
	}
}

func (n *Network) carry(s segment) {
	n.mu.Lock()
	defer n.mu.Unlock()
	var from, to string
	if r := n.byCaller[s.target().Addr()]; r != nil {
		from, to = r.to, r.from
		s.setAddress(targetAt, loopback)
		s.setPort(sourcePortAt, r.front)
	} else if r := n.byPort[s.target().Port()]; r != nil {
		from, to = r.from, r.to
		s.setAddress(sourceAt, r.callerAppears)
		s.setPort(targetPortAt, r.port)
	} else {
		return
	}
	if n.dark[from] || n.dark[to] {
		return
	}
	w := n.wire(from, to)
	if due, ok := w.admit(time.Now(), len(s)); ok {
		select {
		case w.travelling <- packet{due, slices.Clone(s)}:
		default:
		}
	}
}

func (n *Network) deliver(travelling <-chan packet) {
	for {
		select {
		case <-n.closing:
			return
		case p := <-travelling:
			time.Sleep(time.Until(p.due))
			_, _ = n.device.Write(p.bytes) // a packet that the kernel refuses is lost
		}
	}
}
