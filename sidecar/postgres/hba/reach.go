package hba

import (
	"net/netip"
	"slices"
)

// IsForGateway reports whether a line can match a client of a gateway.
func (l *Line) IsForGateway() bool {
	return l.Type != "local" && l.Type != "hostgssenc" && !l.hasEmptyHost()
}

// IsForOthers reports whether a line can match a client of a gateway that is on another machine.
func (l *Line) IsForOthers() bool {
	if network, is := l.prefix(); is && network.Addr().IsLoopback() && network.Bits() >= 8 {
		return false
	}
	return l.IsForGateway() && l.Host != "samehost" && l.Host != "localhost"
}

// Hides reports whether a line matches every address and kind of connection that a later one does. It may miss such a case.
func (l *Line) Hides(later *Line) bool {
	if l.Type != later.Type && l.Type != "host" && l.Type != "hostnogssenc" {
		return false
	}
	if l.Host != "" {
		return l.Host == "all" || l.Host == later.Host
	}
	wide, isWide := l.prefix()
	narrow, isNarrow := later.prefix()
	return isWide && isNarrow && wide.Bits() <= narrow.Bits() && wide.Contains(narrow.Addr())
}

// AdmitsOthers reports whether some line lets another machine into an ordinary database, in a way that the gateway has.
func (r *Rules) AdmitsOthers() bool { return r.admitsBy((*Line).IsForOthers) }

// AdmitsAny is AdmitsOthers for any client of a gateway, also one on the gateway's own machine.
func (r *Rules) AdmitsAny() bool { return r.admitsBy((*Line).IsForGateway) }

func (r *Rules) admitsBy(counts func(*Line) bool) bool {
	var closing []*Line
	for i := range r.Lines {
		l := &r.Lines[i]
		switch {
		case !counts(l):
		case l.Method == Reject:
			if slices.Contains(l.Databases, "all") && slices.Contains(l.Roles, "all") {
				closing = append(closing, l)
			}
		case l.Lacks() != "" || slices.ContainsFunc(closing, func(earlier *Line) bool { return earlier.Hides(l) }):
		case slices.ContainsFunc(l.Databases, func(name string) bool { return name != "replication" && name != "postgres" }):
			return true
		}
	}
	return false
}

// Loopback is the address from which a sidecar usually reaches its server by TCP.
var Loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})
