package cluster

import (
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/postgres/pgserver"
)

// Intact says that a server had all effective commits of its database. A restore of the server needs a restart, so that
// holds for as long as the server runs, even if the replication slot that has proved it is lost. But the database
// can be exchanged meanwhile, which only the Identity's Server shows.
type Intact struct {
	Incarnation   paxosgroup.Incarnation `json:"incarnation"`
	ServerStarted time.Time              `json:"server_started"`
}

// holds reports whether it is about this database and this run of its server. i may be nil.
func (i *Intact) holds(inc paxosgroup.Incarnation, serverStarted time.Time) bool {
	return i != nil && i.Incarnation == inc && i.ServerStarted.Equal(serverStarted)
}

// IsIntact reports whether a database that has a mark now is known to have all its effective commits.
func (id *Identity) IsIntact(now pgserver.Mark, serverStarted time.Time) bool {
	was := id.Server
	return id.Intact.holds(now.Incarnation, serverStarted) && was != nil && was.Incarnation == now.Incarnation && was.Same(now.Directory) && was.Differs(now) == nil
}

// OnlyRestored reports whether the database is to be replaced for no other reason than that its whole server was set back.
func (id *Identity) OnlyRestored() bool { return id.Replace != "" && id.Replace == id.Restored }

// Incarnation returns that of the database to which the sidecar has last connected; 0 if there is none.
func (id *Identity) Incarnation() paxosgroup.Incarnation {
	if id.Server == nil {
		return 0
	}
	return id.Server.Incarnation
}

// Defective returns in which way the database differs from the log. An earlier version has not recorded that.
func (id *Identity) Defective() role.Defect {
	switch {
	case id.Replace == "" && id.Rewind == "":
		return role.NoDefect
	case id.Defect == role.NoDefect:
		return role.Shortfall
	}
	return id.Defect
}

// MarkIntact records that the database has all its effective commits.
func (m *Member) MarkIntact(inc paxosgroup.Incarnation, serverStarted time.Time) error {
	return m.Mark(func(id *Identity) {
		if !id.Intact.holds(inc, serverStarted) {
			id.Intact = &Intact{Incarnation: inc, ServerStarted: serverStarted.UTC()}
		}
	})
}

// MarkReplace records why the database must be replaced. The gravest defect counts.
func (m *Member) MarkReplace(defect role.Defect, why string) error {
	return m.Mark(func(id *Identity) {
		id.Defect, id.Replace, id.Rewind, id.RewindFrom = max(id.Defective(), defect), why, "", 0
	})
}

// MarkRewind records why transactions in the database must be undone, and the end of the first if that is known.
func (m *Member) MarkRewind(why string, from entry.LSN) error {
	return m.Mark(func(id *Identity) { id.Defect, id.Rewind, id.RewindFrom = max(id.Defective(), role.Void), why, from })
}

// MarkSound records that the database was repaired or replaced.
func (m *Member) MarkSound() error {
	return m.Mark(func(id *Identity) { id.Defect, id.Replace, id.Rewind, id.RewindFrom = role.NoDefect, "", "", 0 })
}

// MarkRepaired is MarkSound, unless the database must be replaced for another reason.
func (m *Member) MarkRepaired() error {
	return m.Mark(func(id *Identity) {
		if id.Rewind, id.RewindFrom = "", 0; id.Replace == "" {
			id.Defect = role.NoDefect
		}
	})
}
