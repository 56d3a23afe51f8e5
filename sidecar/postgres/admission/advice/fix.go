package advice

import (
	"fmt"
	"slices"
	"strings"

	"quorate/replication/preflight"
	"quorate/sidecar/postgres/hba"
)

const (
	// sidecarsMap is the name that the fixes give the sidecar's map.
	sidecarsMap = "quorate"
	addLine     = "add this line to pg_hba.conf in every region, after the line for the sidecar's own role and before all others that match: "
)

// problemsOf names the roles that a line admits, and for which the sidecar has no line of its own.
func (s *survey) problemsOf(l *hba.Line) (found []preflight.Problem, err error) {
	stranded := map[string]bool{}
	for _, name := range s.stranded[l] {
		stranded[name] = true
	}
	var roles, supers []role
	for _, who := range s.roles {
		if stranded[who.Name] && who.Super && l.Method == hba.Cert {
			supers = append(supers, who)
		} else if stranded[who.Name] {
			roles = append(roles, who)
		}
	}
	if len(roles) > 0 {
		p := preflight.Problem{Name: problemLine,
			Text: fmt.Sprintf("%s admits roles that cannot log in through the gateway, because no line admits the sidecar's connection for them: %s", l.Place, some(namesOf(roles)))}
		if p.Mend, err = s.fix(l, roles); err != nil {
			return nil, err
		}
		found = append(found, p)
	}
	if len(supers) > 0 {
		own := *l
		own.Roles, own.Method, own.ClientCert, own.Written = namesOf(supers), hba.SCRAM, hba.VerifyFull, nil
		found = append(found, preflight.Problem{Name: problemLine,
			Text: fmt.Sprintf("%s admits superusers by a certificate alone, which they cannot use through the gateway: %s", l.Place, some(own.Roles)),
			Mend: "let them connect to the servers directly, and keep them out of the sidecar's map, because every member could then pose as them. " +
				"Or give them passwords, which they then need on direct connections too, and add this line before that one: " + own.String()})
	}
	return found, nil
}

func namesOf(roles []role) (names []string) {
	for _, who := range roles {
		names = append(names, who.Name)
	}
	return names
}

// fix returns the lines that the server needs for the sidecar's connections.
func (s *survey) fix(l *hba.Line, roles []role) (string, error) {
	if l.Method.TakesSCRAM() {
		own := hba.Line{Type: "host", Databases: l.Databases, Roles: l.Roles, Host: hba.Loopback.String() + "/32", Method: hba.SCRAM}
		return addLine + own.String(), nil
	}
	// On the socket, because 127.0.0.1 stays free for the same roles' SCRAM passwords.
	own := hba.Line{Type: "local", Databases: l.Databases, Roles: l.Roles, Method: l.Method, Written: l.Written}
	matching, err := s.countMatching(l)
	if err != nil {
		return "", err
	}
	var notes []string
	if l.Method == hba.Cert || matching > len(roles) || slices.Contains(l.Roles, "all") { // the line must not hide those of other roles
		if len(roles) > namesMax {
			roles, notes = roles[:namesMax], []string{fmt.Sprintf("this covers the first %d roles, so run the check again afterwards", namesMax)}
		}
		own.Roles = namesOf(roles)
	}
	if l.Method == hba.Cert {
		own.Method, own.Written = hba.Peer, []string{"map=" + sidecarsMap}
	}
	var mappings, changed []string
	for _, who := range roles {
		byPeer, otherwise, err := s.hiddenBy(&own, who)
		if err != nil {
			return "", err
		}
		if otherwise || byPeer && own.Method != hba.Peer {
			changed = append(changed, who.Name)
		}
		mappings = append(mappings, hba.Mapping{Map: sidecarsMap, System: s.SystemUser, Role: who.Name}.String())
		if byPeer && who.Name != s.SystemUser {
			mappings = append(mappings, hba.Mapping{Map: sidecarsMap, System: who.Name, Role: who.Name}.String())
		}
	}
	if len(changed) > 0 {
		notes = append(notes, "this changes how these roles log in on the server's Unix socket, so let their local jobs use 127.0.0.1 and a password first: "+some(changed))
	}
	text := strings.Join(append(notes, addLine+own.String()), "; ")
	if own.Method == hba.Peer {
		text += " ; and these to pg_ident.conf: " + strings.Join(mappings, ", ")
	}
	return text, nil
}

// countMatching returns how many roles that can log in a line has.
func (s *survey) countMatching(l *hba.Line) (n int, err error) {
	for _, who := range s.roles {
		if has, err := holds(s.HasRole(l, who.Name, s.facts)); err != nil {
			return 0, err
		} else if has {
			n++
		}
	}
	return n, nil
}

// hiddenBy says how a role logs in on the socket today where a new line would decide instead: as the user of the
// same name, or in another way.
func (s *survey) hiddenBy(added *hba.Line, who role) (byPeer, otherwise bool, err error) {
	for _, c := range s.clientsOf(who) {
		hides, err := holds(s.HasDatabase(added, c, s.facts))
		var now *hba.Line
		if hides {
			now, err = s.First(c, s.facts)
		}
		if _, err := holds(false, err); err != nil {
			return false, false, err
		}
		switch {
		case now == nil || now.Method == hba.Reject || now.Method == hba.Peer && now.Map == sidecarsMap && added.Method == hba.Peer:
		case now.Method == hba.Peer && now.Map == "":
			byPeer = true
		default:
			otherwise = true
		}
	}
	return byPeer, otherwise, nil
}
