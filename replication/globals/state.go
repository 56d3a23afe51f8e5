package globals

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Query returns the State of the server and the current database as jsonb. Whoever runs
// it reads pg_authid, which only superusers may. Its parameter is State.Only.
//
//go:embed state.sql
var Query string

// installedQuery is Query in a database with Quorate, where a session plans it once.
const installedQuery = "SELECT quorate.read_globals($1::pg_catalog.text[])"

// State describes those objects of a server and a database whose changes fire no event
// trigger.
type State struct {
	Roles         []Role         `json:"roles"`
	Memberships   []Membership   `json:"memberships"`
	Settings      []Setting      `json:"settings"`
	Parameters    []Privilege    `json:"parameters"`
	Owner         string         `json:"owner"`
	Comment       *string        `json:"comment"`
	Privileges    []Privilege    `json:"privileges"` // on the database
	EventTriggers []EventTrigger `json:"event_triggers"`
	Server        *Server        `json:"server,omitempty"`   // nil below log level 6
	Template      *bool          `json:"template,omitempty"` // IS_TEMPLATE; only the sender of a further database's State adds it
	// QuorateSettings are like Settings, for settings such as quorate.commit. They are a list of their own,
	// because earlier versions can neither send nor store them. nil: the sender is such a version.
	QuorateSettings []Setting `json:"quorate_settings"`
	// Labels are those of the database. They are nil below log level 15, and the labels of roles do not count then either.
	Labels Labels `json:"labels"`

	// Only is nil if the State is whole. Otherwise Roles, and the memberships and settings of roles, say
	// nothing of roles with other names: see State.With. The log has partial States from level 8 on.
	Only []string `json:"-"`

	// Changes since the previous State that the new one does not show.
	Renamed    []Change `json:"renamed,omitempty"`    // roles
	Dropped    []string `json:"dropped,omitempty"`    // roles; others may have their names now
	Reassigned []Change `json:"reassigned,omitempty"` // objects that the first role owned now belong to the second, by REASSIGN OWNED
	Indexes    []Index  `json:"indexes,omitempty"`    // indexes that were invalid and became valid, for which no event trigger fires
	// Provisional: a client's transaction sent it before its commit. It may lack roles that others
	// have created since, and a complete State follows.
	Provisional bool `json:"provisional,omitempty"`
	// WithoutRoles: the region that sent it does not replicate roles.
	WithoutRoles bool `json:"without_roles,omitempty"`
	// Further: a further database has sent it, together with WithoutRoles. It has the settings that hold in that database
	// alone. Roles and Memberships are those that a schema change may need before the first database sends them.
	Further bool `json:"further,omitempty"`
	// DatabaseOnly is set where it is applied, together with WithoutRoles: settings that hold in all
	// databases of the server stay as they are.
	DatabaseOnly bool `json:"-"`
	// RolesOnly is set where a restore applies it in another database than the sender's: all that belongs to that
	// database alone is left out.
	RolesOnly bool `json:"-"`
	// RoleSettingsHere is set where it is applied: the settings of roles in this database are applied despite WithoutRoles.
	RoleSettingsHere bool `json:"-"`
	// Takes is set where it is applied: the topics in which the server follows the leader. It is nil in a restore, which changes none.
	Takes []string `json:"-"`

	ownTopics Topics // of a State that was read to be compared with Known.Topics
}

// Change is from one role's name to another's.
type Change struct {
	From string `json:"from"`
	To   string `json:"to"`
	// Dropped: From is one of State.Dropped, not the role that has its name now.
	Dropped bool `json:"dropped,omitempty"`
	// Objects are the keys of those that were reassigned; see quorate.possessions. nil: all that From owns.
	Objects []string `json:"objects,omitzero"`
}

// Role is a role with its attributes.
type Role struct {
	Name            string   `json:"name"`
	Own             bool     `json:"own"` // the bootstrap superuser, or the sidecar's
	Superuser       bool     `json:"superuser"`
	Inherit         bool     `json:"inherit"`
	CreateRole      bool     `json:"createrole"`
	CreateDB        bool     `json:"createdb"`
	Login           bool     `json:"login"`
	Replication     bool     `json:"replication"`
	BypassRLS       bool     `json:"bypassrls"`
	ConnectionLimit int      `json:"connection_limit"`
	ValidUntil      *string  `json:"valid_until"` // UTC
	Verifier        Verifier `json:"verifier"`
	Comment         *string  `json:"comment"`
	Labels          Labels   `json:"labels,omitempty"`
}

// Verifier is the stored form of a password. It never prints its value.
type Verifier string

// Format implements fmt.Formatter.
func (v Verifier) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte("(hidden)")) }

// Membership makes a role a member of another. Inherit and Set are nil from servers
// before PostgreSQL 16. Grantor is nil if it is the bootstrap superuser.
type Membership struct {
	Role    string  `json:"role"`
	Member  string  `json:"member"`
	Grantor *string `json:"grantor"`
	Admin   bool    `json:"admin"`
	Inherit *bool   `json:"inherit"`
	Set     *bool   `json:"set"`
}

// Setting is the result of ALTER ROLE … SET and ALTER DATABASE … SET: each value is
// name=value. Role is nil if it applies to all roles, Here if it applies to this
// database only.
type Setting struct {
	Role   *string  `json:"role"`
	Here   bool     `json:"here"`
	Values []string `json:"values"`
}

// Privilege is a privilege granted to a role, or to everyone if Grantee is empty. Name
// is a parameter's.
type Privilege struct {
	Name      string `json:"name,omitempty"`
	Privilege string `json:"privilege"`
	Grantee   string `json:"grantee"`
	Grantor   string `json:"grantor,omitempty"`
	Option    bool   `json:"option"`
}

// EventTrigger is one of the application's event triggers.
type EventTrigger struct {
	Name     string   `json:"name"`
	Event    string   `json:"event"`
	Tags     []string `json:"tags"`
	Function string   `json:"function"` // quoted, with its schema
	Owner    string   `json:"owner"`
	Enabled  string   `json:"enabled"` // as in pg_event_trigger
}

// Index is a valid index, with the command that creates it.
type Index struct {
	Schema     string  `json:"schema"`
	Name       string  `json:"name"`
	Definition string  `json:"definition"`
	Comment    *string `json:"comment"`
}

// Conn is a connection or a transaction.
type Conn interface {
	Exec(ctx context.Context, sql string, arguments ...any) (pgconn.CommandTag, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// Read returns the State as seen by the snapshot of conn's transaction.
func Read(ctx context.Context, conn Conn) (State, error) { return read(ctx, conn, Query, nil) }

func read(ctx context.Context, conn Conn, query string, only []string) (State, error) {
	var content []byte
	if err := conn.QueryRow(ctx, query, only).Scan(&content); err != nil {
		return State{}, fmt.Errorf("read roles and settings: %w", err)
	}
	return Decode(content)
}

// Export returns the State as JSON, without what the database's log level does not carry.
func Export(ctx context.Context, conn Conn) (content []byte, err error) {
	var installed bool
	if err = conn.QueryRow(ctx, "SELECT pg_catalog.to_regprocedure('quorate.globals_state()') IS NOT NULL").Scan(&installed); err == nil {
		query, arguments := Query, []any{nil}
		if installed {
			query, arguments = "SELECT quorate.globals_state()", nil
		}
		err = conn.QueryRow(ctx, query, arguments...).Scan(&content)
	}
	if err != nil {
		return nil, fmt.Errorf("read roles and settings: %w", err)
	}
	return content, nil
}

// Decode reads a State from JSON. Its errors show nothing of the content.
//
// In a partial State, roles is an object instead of an array. So a version that would take the State for a
// whole one, and drop all other roles, cannot read it.
func Decode(content []byte) (State, error) {
	var s struct {
		State
		Roles json.RawMessage `json:"roles"`
	}
	var partial struct {
		Only    []string `json:"only"`
		Present []Role   `json:"present"`
	}
	err := json.Unmarshal(content, &s)
	switch {
	case err != nil || s.Roles == nil:
	case s.Roles[0] == '{':
		err = json.Unmarshal(s.Roles, &partial)
		s.State.Roles, s.Only = partial.Present, append([]string{}, partial.Only...)
	default:
		err = json.Unmarshal(s.Roles, &s.State.Roles)
	}
	if err != nil {
		return State{}, fmt.Errorf("decode roles and settings: %d bytes of another form", len(content))
	}
	return s.State, nil
}

// Names returns the names of the roles and of the event triggers.
func (s *State) Names() (roles, eventTriggers []string) {
	roles, eventTriggers = []string{}, []string{}
	for i := range s.Roles {
		roles = append(roles, s.Roles[i].Name)
	}
	for i := range s.EventTriggers {
		eventTriggers = append(eventTriggers, s.EventTriggers[i].Name)
	}
	return roles, eventTriggers
}
