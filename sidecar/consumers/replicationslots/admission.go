package replicationslots

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/status/admin"
)

// Marker is the ParameterStatus with which a session begins whose slots are the cluster's. It tells the gateway
// that has the client not to refuse them.
var Marker = pgwire.Frame(pgwire.ParameterStatus, []byte("quorate.replication_slots\x00cluster\x00"))

// Admission is a session of an allowed role that is about to be opened with this region's server.
type Admission struct {
	// Parameters are those with which the server opens it: always as an ordinary session.
	Parameters map[string]string

	service     *Service
	database    entry.Database
	role, shard string
	replication bool
}

// DatabaseError refuses a consumer that asks for a further database in which it can have no slot.
type DatabaseError struct{ Reason, Hint string }

func (e *DatabaseError) Error() string { return e.Reason }

// obstacleInFurther returns nil if a role's slots can be in a further database.
func (s *Service) obstacleInFurther(role string, g grant) error {
	if g.Shard != admin.MainShard {
		return &DatabaseError{fmt.Sprintf("the replication slots of role %q carry shard %s, which exists only in database %q", role, g.Shard, s.cfg.Database.DatabaseName()), "Use a role that is allowed without --shard."}
	}
	return nil
}

// Admit decides about a client of listen.postgres that asks for a replicated database. It returns nil if the
// role's slots are those of a server, as for every role that was not allowed.
func (s *Service) Admit(ctx context.Context, db entry.Database, parameters map[string]string) (*Admission, error) {
	a := &Admission{service: s, database: db, role: parameters["user"], replication: parameters["replication"] == "database"}
	r := s.journal.cached() // no application waits for the registry
	if a.replication {
		var err error
		if r, err = s.journal.current(); err != nil {
			return nil, err
		}
	}
	g, allowed := r.Roles[a.role]
	if !allowed || !a.replication && pgwire.IsReplication(parameters) {
		return nil, nil
	}
	server := s.cfg.Database
	if db != entry.FirstDatabase {
		if err := s.obstacleInFurther(a.role, g); err != nil && a.replication { // its server would only say that the slot does not exist
			return nil, err
		} else if err != nil {
			return nil, nil
		}
		server = server.In(cmp.Or(parameters["database"], a.role))
	}
	if err := s.show(ctx, db); err != nil { // the session must not find PostgreSQL's own view
		return nil, err
	}
	path, given := pgwire.Setting(parameters, "search_path")
	if !given {
		settings, err := server.SettingsOf(ctx, a.role, "search_path")
		if err != nil {
			return nil, fmt.Errorf("read the search_path of role %s: %w", a.role, err)
		}
		if path, given = settings["search_path"]; !given {
			path = `"$user", public`
		}
	}
	a.shard, a.Parameters = g.Shard, maps.Clone(parameters)
	maps.DeleteFunc(a.Parameters, func(name, _ string) bool { return name == "replication" || strings.EqualFold(name, "search_path") })
	a.Parameters["search_path"], a.Parameters[catalog.SlotShardSetting] = shadowCatalog(path), g.Shard
	if a.replication { // the server takes a session that streams for an idle one
		a.Parameters["idle_session_timeout"] = "0"
	}
	return a, nil
}

// shadowCatalog returns a search_path with catalog.SlotSchema just before pg_catalog. The role's first schema
// stays the one in which it creates objects.
func shadowCatalog(path string) string {
	var schemas []string
	quoted, begin := false, 0
	for i, c := range path + "," {
		if quoted = quoted != (c == '"'); c == ',' && !quoted {
			if name := strings.TrimSpace(path[begin:i]); name != "" && name != `""` {
				schemas = append(schemas, name)
			}
			begin = i + 1
		}
	}
	at := slices.IndexFunc(schemas, func(name string) bool { return strings.EqualFold(name, "pg_catalog") || name == `"pg_catalog"` })
	if at < 0 {
		at, schemas = len(schemas), append(schemas, "pg_catalog")
	}
	return strings.Join(slices.Insert(schemas, at, catalog.SlotSchema), ", ")
}

// Attach takes the connection of the session, which has logged in and is idle, and returns the one with which the
// gateway continues. guard wraps the server's side as the gateway does for every session.
func (a *Admission) Attach(server net.Conn, process uint32, guard func(net.Conn) net.Conn) net.Conn {
	ctx, end := context.WithCancelCause(context.Background()) // the session lives until its connection is closed
	c := &consumer{service: a.service, database: a.database, role: a.role, shard: a.shard, process: process, end: end}
	server = guard(watchCalls(ctx, server, c))
	if !a.replication {
		return server
	}
	return serveReplication(ctx, server, c)
}
