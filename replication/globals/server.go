package globals

import (
	"fmt"
	"slices"

	"quorate/replication/pgsession"
)

// LimitSetting is the database setting that saves the operator's connection limit while the
// sidecar keeps clients out with a limit of 0.
const LimitSetting = pgsession.LimitSetting

// SidecarSessionsMax is the number of connections that a sidecar needs at most, beside one for each
// region whose gateway has sessions that listen. It leaves out the sessions for large transactions and for
// reading ahead, which only save time: without them a transaction is sent and applied at its commit. It must not rise,
// because followers refuse a lower limit of the database, and clusters have limits that earlier releases accepted.
const SidecarSessionsMax = 33

// FurtherOIDs is a query for the OIDs of the server's further databases, which works in any database. While a region
// is seeded, those of the image are among them. See catalog.Database.Origin.
const FurtherOIDs = `SELECT pg_catalog.substring(o.roname, '^quorate_[0-9a-f]+_d[0-9a-f]{16}_([0-9]+)$')::pg_catalog.oid FROM pg_catalog.pg_replication_origin o
	WHERE o.roname ~ '^quorate_[0-9a-f]+_d[0-9a-f]{16}_[0-9]+$'`

// Server is the part of a State that the log carries from level 6 on.
type Server struct {
	ConnectionLimit int `json:"connection_limit"` // of the replicated database
	// Predefined names the predefined roles, which differ by version. Memberships are those of
	// one of them in another.
	Predefined  []string     `json:"predefined"`
	Memberships []Membership `json:"memberships"`
	// Databases names the other databases. Settings are what roles have in them.
	Databases []string          `json:"databases"`
	Settings  []DatabaseSetting `json:"settings"`
	Topics    Topics            `json:"topics,omitempty"` // see State.Topics
}

// DatabaseSetting is the result of ALTER ROLE … IN DATABASE … SET for a database that is not
// replicated.
type DatabaseSetting struct {
	Database string   `json:"database"`
	Role     string   `json:"role"`
	Values   []string `json:"values"`
}

// sharedWith returns s without what concerns a predefined role or a database that the other
// server lacks. Neither server decides about these for the other.
func (s Server) sharedWith(other *Server) *Server {
	unknown := func(role string) bool { return !slices.Contains(other.Predefined, role) }
	return &Server{
		ConnectionLimit: s.ConnectionLimit,
		Memberships:     without(s.Memberships, func(m Membership) bool { return unknown(m.Role) || unknown(m.Member) }),
		Settings:        without(s.Settings, func(x DatabaseSetting) bool { return !slices.Contains(other.Databases, x.Database) }),
	}
}

// SharedWith returns s without the settings of roles in databases that the other server lacks.
func (s State) SharedWith(other State) State {
	if s.Server != nil && other.Server != nil {
		shared := *s.Server
		shared.Settings = s.Server.sharedWith(other.Server).Settings
		s.Server = &shared
	}
	return s
}

// common returns two States with the parts of Server that both have, and with all memberships
// in one list.
func common(a, b State) (State, State) {
	if a.Server == nil || b.Server == nil {
		a.Server, b.Server = nil, nil
		return a, b
	}
	a.Server, b.Server = a.Server.sharedWith(b.Server), b.Server.sharedWith(a.Server)
	for _, s := range []*State{&a, &b} {
		s.Memberships, s.Server.Memberships = slices.Concat(s.Memberships, s.Server.Memberships), nil
	}
	return a, b
}

// connectionLimit changes the saved limit instead of the real one while clients are kept out.
func (p *planner) connectionLimit() {
	if p.want.Server == nil || p.want.Server.ConnectionLimit == p.have.Server.ConnectionLimit {
		return
	}
	const name = "connection limit of the database"
	limit := p.want.Server.ConnectionLimit
	if p.keepsSidecarOut(limit) { // This region could not even connect to replay the command that raises the limit.
		p.refuseLimit(name, limit)
		return
	}
	p.add(name, fmt.Sprintf(`DO $$ BEGIN
		PERFORM FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database() FOR NO KEY UPDATE;
		IF EXISTS (SELECT FROM pg_catalog.pg_db_role_setting s JOIN pg_catalog.pg_database d ON d.oid = s.setdatabase, pg_catalog.unnest(s.setconfig) v
		            WHERE d.datname = pg_catalog.current_database() AND d.datconnlimit = 0 AND s.setrole = 0 AND pg_catalog.starts_with(v, '%[1]s=')) THEN
			EXECUTE pg_catalog.format('ALTER DATABASE %%I SET %[1]s = %%L', pg_catalog.current_database(), %[2]d);
		ELSE
			EXECUTE pg_catalog.format('ALTER DATABASE %%I CONNECTION LIMIT %[2]d', pg_catalog.current_database());
		END IF; END $$`, LimitSetting, limit))
}

func (p *planner) keepsSidecarOut(limit int) bool {
	return p.known.Login != "" && limit >= 0 && limit < SidecarSessionsMax
}

// refuseLimit adds a step that fails, and so reports a limit that keepsSidecarOut.
func (p *planner) refuseLimit(name string, limit int) {
	p.add(name, fmt.Sprintf(`DO $$ BEGIN RAISE 'a limit of %d would keep the sidecar out, whose role is no superuser: allow %d or more, and limit the roles of clients'; END $$`,
		limit, SidecarSessionsMax))
}

// otherDatabases makes the settings of roles equal in the other databases that both servers have.
func (p *planner) otherDatabases() {
	if p.want.Server == nil {
		return
	}
	find := func(all []DatabaseSetting, like DatabaseSetting) []string {
		if i := slices.IndexFunc(all, func(x DatabaseSetting) bool { return x.Database == like.Database && x.Role == like.Role }); i >= 0 {
			return all[i].Values
		}
		return []string{}
	}
	have, want := p.have.Server.Settings, p.want.Server.Settings
	stale := without(have, func(x DatabaseSetting) bool { return len(find(want, x)) > 0 })
	for _, x := range slices.Concat(want, stale) {
		if values := find(want, x); !p.own(x.Role) && p.theirs[x.Role] != nil && !slices.Equal(find(have, x), values) {
			p.steps = append(p.steps, step{"settings of " + x.Role + " in database " + x.Database, storeSettings(plainSettings, &x.Role, x.Database, values)})
		}
	}
}
