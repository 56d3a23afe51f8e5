package gateway

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	further "quorate/sidecar/shard/database"
	"quorate/test/eventually"
)

// listing is what a region of a test says about its further databases.
type listing struct {
	mu      sync.Mutex
	all     []catalog.Database
	waiting int // calls of AwaitDatabase
}

func (l *listing) Databases() []catalog.Database {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.all)
}

func (l *listing) Connected() bool                  { return true }
func (l *listing) IsLocalDatabase(name string) bool { return strings.HasSuffix(name, "_test") }

func (l *listing) change(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

func (l *listing) waits() (waits bool) {
	l.change(func() { waits = l.waiting > 0 })
	return waits
}

func (l *listing) AwaitDatabase(ctx context.Context, name string) (bool, error) {
	l.change(func() { l.waiting++ })
	defer l.change(func() { l.waiting-- })
	for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		all := l.Databases()
		if i := slices.IndexFunc(all, func(d catalog.Database) bool { return d.Name == name }); i < 0 || !all[i].Released {
			return i >= 0, nil
		}
	}
	return false, ctx.Err()
}

func (l *listing) release(name string, is bool) {
	l.change(func() {
		for i := range l.all {
			if l.all[i].Name == name {
				l.all[i].Released = is
			}
		}
	})
}

// ReleaseDatabase releases a database only for a command that is cancelled, if its name is slow.
func (l *listing) ReleaseDatabase(ctx context.Context, r further.Release) (func(), error) {
	if l.release(r.Name, true); r.Name == "slow" {
		l.change(func() { l.waiting++ })
		defer l.change(func() { l.waiting-- })
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return func() { l.release(r.Name, false) }, nil
}

func (l *listing) ExpectCreation(context.Context, string, uint32) (*further.Arrival, error) {
	return nil, nil
}

func (l *listing) CheckCreation(context.Context, further.Creation) error { return nil }

func (l *listing) PrepareChange(context.Context, string, sqltext.AccessOptions) (func(), error) {
	return nil, nil
}

func TestFurtherDatabases(t *testing.T) {
	t.Parallel()
	all := start(t, func(c *Config) { c.Region.Gateway.ReuseSessions = time.Hour })
	listings := map[string]*listing{}
	for _, region := range all.names {
		listings[region] = &listing{}
		all.gateways[region].local.ServeDatabases(listings[region])
	}
	add := func(name string, id entry.Database, regions ...string) {
		for _, region := range regions {
			d, admin := catalog.Database{ID: id, Name: name}, postgrestest.Connect(t, all.servers[region], "postgres")
			postgrestest.Exec(t, admin, "CREATE DATABASE "+name)
			if err := admin.QueryRow(t.Context(), "SELECT oid FROM pg_database WHERE datname = $1", name).Scan(&d.OID); err != nil {
				t.Fatal(err)
			}
			leave(t, admin)
			conn := postgrestest.Connect(t, all.servers[region], name)
			postgrestest.Exec(t, conn, "CREATE TABLE content ()", "CREATE FUNCTION subscribe() RETURNS void LANGUAGE plpgsql AS 'BEGIN LISTEN news; END'")
			leave(t, conn)
			listings[region].change(func() { listings[region].all = append(listings[region].all, d) })
		}
	}
	in := func(database, dsn string) string { return strings.Replace(dsn, "/app?", "/"+database+"?", 1) }
	attempt := func(dsn string) <-chan error {
		done := make(chan error, 1)
		go func() {
			conn, err := pgx.Connect(t.Context(), dsn)
			if err == nil {
				err = conn.Close(t.Context())
			}
			done <- err
		}()
		return done
	}
	add("shop", 7, "r1", "r2")

	t.Run("a session writes where main is led", func(t *testing.T) {
		all.place("east", "east", "r2")
		conn := connect(t, in("shop", all.dsn("r2", "postgres:secret", "search_path=east,public")))
		if postgrestest.Exec(t, conn, "CREATE TABLE made ()"); port(t, conn) != all.servers["r1"].Port {
			t.Error("the session has followed a shard of the first database")
		}
		if err := <-attempt(in("shop", all.dsn("r1", "client:secret", "quorate.shard=east"))); code(err) != refusal.CodeNotSupported {
			t.Errorf("a shard in a further database: %v", err)
		}
		all.place("east", "east", "")
	})
	t.Run("notifications stay in their database", func(t *testing.T) {
		first, further := hear(t, all.readDSN("r2", "client:secret")), hear(t, in("shop", all.readDSN("r2", "client:secret")))
		first.must(t, "LISTEN news")
		further.must(t, "SELECT subscribe()")
		for _, round := range []string{"1", "2"} {
			hear(t, all.dsn("r2", "client:secret", "")).must(t, "NOTIFY news, 'app "+round+"'")
			hear(t, in("shop", all.dsn("r1", "client:secret", ""))).must(t, "NOTIFY news, 'shop "+round+"'")
		}
		for database, h := range map[string]*hearing{"app": first, "shop": further} {
			if heard, err := h.until(t.Context(), database+" 2"); err != nil || !slices.Equal(heard, []string{database + " 1", database + " 2"}) {
				t.Errorf("a session with database %s hears %q: %v", database, heard, err)
			}
		}
	})
	t.Run("a reader waits for a database that is on its way", func(t *testing.T) {
		all.behind.Store(true)
		if err := <-attempt(in("late", all.readDSN("r2", "client:wrong"))); code(err) != refusal.CodePassword {
			t.Errorf("a stranger: %v", err)
		}
		late, unknown := attempt(in("late", all.readDSN("r2", "client:secret"))), attempt(in("unknown", all.readDSN("r2", "client:secret")))
		add("late", 8, "r2")
		select {
		case err := <-unknown:
			t.Fatalf("a region that is behind has answered: %v", err)
		default:
		}
		all.behind.Store(false)
		if late, unknown := <-late, <-unknown; late != nil || code(unknown) != "3D000" {
			t.Errorf("a new database: %v; an unknown one: %v", late, unknown)
		}
	})
	t.Run("a log-in waits for the end of a release", func(t *testing.T) {
		listings["r1"].release("shop", true)
		done := attempt(in("shop", all.dsn("r2", "client:secret", "")))
		eventually.True(t, time.Minute, "the log-in waits", listings["r1"].waits)
		listings["r1"].release("shop", false)
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Run("a preparation can be cancelled", func(t *testing.T) {
		conn := connect(t, all.dsn("r2", "postgres:secret", ""))
		done := conn.PgConn().Exec(t.Context(), "DROP DATABASE slow")
		eventually.True(t, time.Minute, "the command waits", listings["r1"].waits)
		if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := done.Close(); code(err) != "57014" || conn.Ping(t.Context()) != nil {
			t.Errorf("the command must fail, and the session must go on: %v", err)
		}
	})
	t.Run("a session does not move into another database of its name", func(t *testing.T) {
		add("late", 9, "r1")
		moving, ending := connect(t, in("shop", all.dsn("r1", "client:secret", ""))), connect(t, in("late", all.dsn("r1", "client:secret", "")))
		_, release := all.gateways["r1"].local.Hold(t.Context(), routing.MainShard, "r2")
		all.elect("r2")
		release(false)
		if port(t, moving) != all.servers["r2"].Port {
			t.Error("the session has not moved")
		}
		if err := ending.Ping(t.Context()); code(err) != refusal.CodeAdminShutdown {
			t.Errorf("a session whose name stands for another database there: %v", err)
		}
	})
}
