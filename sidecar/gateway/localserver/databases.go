package localserver

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/shard/database"
)

const (
	// releasedWithin is how long a log-in waits for a database that is released or being connected.
	releasedWithin = time.Minute
	// findTries bounds the sessions that are opened for one log-in, while its name passes from one database to another.
	findTries = 4
)

// Databases is what the gateway asks of the region about further databases.
type Databases interface {
	// Databases lists them without waiting.
	Databases() []catalog.Database
	// Connected reports whether the sidecar is connected to its server. Until then the list may be out of date.
	Connected() bool
	// IsLocalDatabase reports whether one of this name stays in this region, unless it is a further one.
	IsLocalDatabase(name string) bool
	// AwaitDatabase reports whether a name is that of one. It waits while that is released or being connected.
	AwaitDatabase(ctx context.Context, name string) (replicated bool, err error)
	// ReleaseDatabase has the sidecar leave one until end is called. A refusal is a *pgconn.PgError.
	ReleaseDatabase(context.Context, database.Release) (end func(), err error)
	// CheckCreation returns the refusal that a new database would get, as a *pgconn.PgError.
	CheckCreation(context.Context, database.Creation) error
	// ExpectCreation announces the CREATE DATABASE of a server process. It returns nil if nothing has to follow the command.
	ExpectCreation(ctx context.Context, name string, process uint32) (*database.Arrival, error)
	// PrepareChange precedes an ALTER DATABASE. It returns such a refusal for options that would keep the sidecar out of a
	// further database. end, unless it is nil, follows the command's transaction.
	PrepareChange(ctx context.Context, name string, _ sqltext.AccessOptions) (end func(), err error)
}

// ServeDatabases gives the gateway the further databases. Call it before Join.
func (h *Server) ServeDatabases(d Databases) { h.databases.Store(&d) }

// target is the database of a session.
type target struct {
	name       string
	replicated bool
	id         entry.Database // of a further one
}

// DatabaseOf returns the name of the database that a start-up packet asks for.
func DatabaseOf(parameters map[string]string) string {
	return sqltext.DatabaseName(cmp.Or(parameters["database"], parameters["user"]))
}

// IsFirst reports whether a client asks for the first database. A witness does not know that.
func (h *Server) IsFirst(parameters map[string]string) bool {
	return h.db != nil && DatabaseOf(parameters) == h.db.DatabaseName()
}

// isLocal reports whether a name shows that its database is not replicated. A further database that gets a scratch
// name stays replicated.
func (h *Server) isLocal(name string) bool {
	if name == h.db.DatabaseName() || !catalog.AlwaysLocal(name, h.db.Scratch()) {
		return false
	}
	_, further := h.listed(func(d catalog.Database) bool { return d.Name == name })
	return !further
}

// listed returns the further database that fits, if the region knows one.
func (h *Server) listed(fits func(catalog.Database) bool) (d catalog.Database, found bool) {
	if databases := h.databases.Load(); databases != nil {
		all := (*databases).Databases()
		if i := slices.IndexFunc(all, fits); i >= 0 {
			return all[i], true
		}
	}
	return d, false
}

// Has reports whether this region's server has a further database.
func (h *Server) Has(id entry.Database) bool {
	_, found := h.listed(func(d catalog.Database) bool { return d.ID == id })
	return found
}

var errNotServed = errors.New("this region does not serve that database at the moment")

// Connect opens a session of the gateway's own with a replicated database. It is not in the way of a command on that
// database: the region ends those that it finds when it releases one, and none begins until the release has ended.
func (h *Server) Connect(ctx context.Context, id entry.Database, p purpose.Purpose) (*pgx.Conn, error) {
	if h.db == nil {
		return nil, errors.New("a witness has no database")
	}
	if id == 0 {
		return h.db.Connect(ctx, p)
	}
	served := func(d catalog.Database) bool { return d.ID == id && !d.Released }
	before, found := h.listed(served)
	if !found {
		return nil, errNotServed
	}
	conn, err := h.db.In(before.Name).Connect(ctx, p)
	if err != nil {
		return nil, err
	}
	var oid uint32
	err = conn.QueryRow(ctx, "SELECT oid FROM pg_database WHERE datname = current_database()").Scan(&oid)
	if _, found := h.listed(served); err != nil || !found || oid != before.OID {
		pgsession.Close(conn)
		return nil, cmp.Or(err, errNotServed)
	}
	return conn, nil
}

// openByName is open for a name that may be that of a further database. The client has proved its password.
func (a *localAttempt) openByName(ctx context.Context, proof *routing.Proof) (*session, error) {
	caughtUp := a.request.Writes && !a.request.Early && a.request.Shard == routing.MainShard // this region has all databases
	for range findTries {
		if err := a.find(ctx); err != nil {
			return nil, err
		}
		b, err := a.open(ctx, proof)
		if err != nil && !isMissing(err) {
			return nil, err
		}
		now, known := a.local.further(ctx, a.target.name)
		switch unchanged := known == nil && now.ID == a.target.id && !now.Released; {
		case err == nil && unchanged:
			return b, nil
		case err == nil:
			b.Close()
		case !caughtUp:
			if err := a.local.fresh(ctx, time.Now()); err != nil {
				return nil, a.unknown(ctx, err)
			}
			caughtUp = true
		case unchanged:
			return nil, err
		}
	}
	return nil, a.unknown(ctx, errors.New("it keeps changing"))
}

// further returns the further database of a name; the zero value: there is none.
func (h *Server) further(ctx context.Context, name string) (d catalog.Database, err error) {
	named := func(d catalog.Database) bool { return d.Name == name }
	if h.connected() != nil {
		d, _ = h.listed(named)
		return d, nil
	}
	ctx, cancel := context.WithTimeout(ctx, openSilent)
	defer cancel()
	all, err := h.db.Further(ctx) // a region can be read before it has joined, and while its replay has stopped
	if i := slices.IndexFunc(all, named); i >= 0 {
		d = all[i]
	}
	return d, err
}

// connected returns nil unless the region knows its databases.
func (h *Server) connected() Databases {
	if databases := h.databases.Load(); databases != nil && (*databases).Connected() {
		return *databases
	}
	return nil
}

// find sets the target, and the defaults that go with it.
func (a *localAttempt) find(ctx context.Context) error {
	h, name := a.local, a.target.name
	if databases := h.connected(); databases != nil {
		within, cancel := context.WithTimeout(ctx, releasedWithin)
		defer cancel()
		if _, err := databases.AwaitDatabase(within, name); err != nil {
			return a.unknown(ctx, err)
		}
	}
	d, err := h.further(ctx, name)
	if err != nil {
		return a.unknown(ctx, err)
	}
	if a.target = (target{name: name, replicated: d.ID != 0, id: d.ID}); d.ID == 0 {
		return nil
	}
	if shard, _ := pgwire.Setting(a.request.Parameters, routing.ShardSetting); shard != "" && shard != routing.MainShard {
		r := refusal.New(refusal.CodeNotSupported, "database %q has no shard %q: only the first database has shards", name, shard)
		r.Hint = "Leave " + routing.ShardSetting + " out, or connect to database " + h.db.DatabaseName() + "."
		return r
	}
	if !a.request.Writes {
		if err := cmp.Or(h.readable(ctx, name), h.beyondDoubt(ctx, a.request.Parameters)); err != nil {
			return err
		}
	}
	is, err := h.verify(ctx, name, a.request.Parameters["user"])
	if err = cmp.Or(err, is.err); err != nil {
		return h.late(ctx, ctx, err)
	}
	is.verifier.Verifier = a.password.Verifier // which the client has matched
	a.password = is.verifier
	return nil
}

// unknown refuses a client whose database this region cannot serve, or rule out.
func (a *localAttempt) unknown(ctx context.Context, why error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	r := refusal.New(refusal.CodeCannotConnectNow, "region %s cannot open database %q at the moment", a.local.region, a.target.name)
	r.Detail, r.Hint = why.Error(), refusal.ElsewhereOrLater
	return r
}

// isMissing reports whether the server has refused a client because it lacks the database, or has closed it.
func isMissing(err error) bool {
	const unknownDatabase, closedDatabase = "3D000", "55000"
	code := serversCode(err)
	return code == unknownDatabase || code == closedDatabase
}

// serversCode returns the SQLSTATE with which the server has refused a client; empty: the error is another one.
func serversCode(err error) string {
	if r, is := errors.AsType[*refusal.Error](err); is && r.Raw != nil {
		return pgwire.ErrorCode(r.Raw[pgwire.HeaderBytes:])
	}
	return ""
}
