package pgserver

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/test/eventually"
)

// doorOf returns a new database with a connection limit, as a sidecar connects to it,
// and the address for ordinary clients.
func doorOf(t *testing.T, name string, limit string) (open func() *Server, client string, admin *pgx.Conn) {
	t.Helper()
	server := servers.Server(t)
	admin = postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE "+name+" CONNECTION LIMIT "+limit, "CREATE ROLE "+name+"_client LOGIN")
	open = func() *Server {
		cfg := &config.Config{}
		cfg.Postgres.DSN, cfg.Postgres.ApplicationName = server.DSN(name), "quorate"
		db, err := New(Config{Postgres: cfg.Postgres, Shard: "main", Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(db.Close)
		return db
	}
	return open, strings.Replace(server.DSN(name), "postgres@", name+"_client@", 1), admin
}

func getsIn(t *testing.T, dsn string) (bool, error) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		return false, err
	}
	return true, conn.Close(t.Context())
}

// The earlier state of the database is restored, whichever process is killed while the
// database is open for the sidecar only.
func TestDoor(t *testing.T) {
	open, client, admin := doorOf(t, "door", "7")
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	limit := func(want int32, settings int) {
		t.Helper()
		var have int32
		var n int
		must(admin.QueryRow(ctx, "SELECT datconnlimit, (SELECT count(*) FROM pg_db_role_setting WHERE setdatabase = d.oid) FROM pg_database d WHERE datname = 'door'").Scan(&have, &n))
		if have != want || n != settings {
			t.Errorf("the connection limit is %d with %d settings, want %d with %d", have, n, want, settings)
		}
	}
	shut := func(db *Server, want bool) {
		t.Helper()
		if have, err := db.OpenForSession(ctx); err != nil || have != want {
			t.Fatalf("found shut: %v, %v; want %v", have, err, want)
		}
	}
	db := open()
	shut(db, false)
	if in, err := getsIn(t, client); !in {
		t.Fatal(err)
	}
	limit(7, 0)

	must(db.RefuseConnections(ctx))
	shut(db, true)
	limit(0, 1)
	if in, err := getsIn(t, client); in || !IsCode(err, "53300") {
		t.Errorf("a client of a database that is ajar: %v, %v; want too_many_connections", in, err)
	}
	own, err := db.Connect(ctx, purpose.Control)
	must(err)
	own.Close(ctx)

	next := open() // the sidecar was killed
	shut(next, true)
	limit(0, 1)
	must(next.RefuseConnections(ctx))
	if _, err := next.Connect(ctx, purpose.Control); err == nil {
		t.Error("a superuser got into a database that is shut")
	}
	shut(next, true)
	must(next.AllowConnections(ctx))
	limit(7, 0)
	if in, err := getsIn(t, client); !in {
		t.Error(err)
	}

	// What an operator sets meanwhile stands.
	must(next.RefuseConnections(ctx))
	shut(next, true)
	postgrestest.Exec(t, admin, "ALTER DATABASE door CONNECTION LIMIT 9")
	shut(open(), true) // and the sidecar was killed once more
	must(next.RefuseConnections(ctx))
	must(next.AllowConnections(ctx))
	limit(9, 0)
}

// Transactions that have changed the database do not keep it from being closed and repaired. Those
// that wait in COMMIT are not told of success.
func TestDoorIsForced(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "nobody", "synchronous_commit": "local"})
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("app"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for _, tc := range []struct {
		in, sql string
		commits bool
	}{
		{"app", "GRANT TEMP ON DATABASE app TO pg_monitor", true},
		{"app", "SAVEPOINT a; REVOKE TEMP ON DATABASE app FROM pg_monitor; RELEASE a", false},
		{"postgres", "ALTER DATABASE app CONNECTION LIMIT 50", true},
		{"postgres", "ALTER DATABASE app SET work_mem = '5MB'", true},
		{"postgres", "ALTER DATABASE app SET work_mem = '6MB'", false},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		client, bystander := postgrestest.Connect(t, server, tc.in), postgrestest.Connect(t, server, "postgres")
		postgrestest.Exec(t, bystander, "BEGIN; SELECT pg_current_xact_id()")
		postgrestest.Exec(t, client, "BEGIN; SET LOCAL synchronous_commit = on; "+tc.sql)
		pid, answer := client.PgConn().PID(), make(chan error, 1)
		commit := func() { _, err := client.Exec(ctx, "COMMIT"); answer <- err }
		if tc.commits {
			go commit()
			eventually.True(t, time.Minute, "the commit waits", func() bool {
				var waits bool
				if err := admin.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep')", pid).Scan(&waits); err != nil {
					t.Fatal(err)
				}
				return waits
			})
		}
		if err := db.ShutOut(ctx); err != nil {
			t.Fatalf("%s: %v", tc.sql, err)
		}
		if _, err := db.OpenForSession(ctx); err != nil {
			t.Fatalf("%s: %v", tc.sql, err)
		}
		if !tc.commits {
			commit()
		}
		if err := <-answer; err == nil || ctx.Err() != nil {
			t.Errorf("%s: COMMIT ends with %v", tc.sql, err)
		}
		postgrestest.Exec(t, bystander, "COMMIT")
		if err := db.AllowConnections(ctx); err != nil {
			t.Fatal(err)
		}
	}
}

// However often a database is closed and opened for the sidecar only, no client can
// connect.
func TestNobodySlipsIn(t *testing.T) {
	open, client, _ := doorOf(t, "slips", "-1")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	db := open()
	if err := db.RefuseConnections(ctx); err != nil {
		t.Fatal(err)
	}
	var tried, in atomic.Int32
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for ctx.Err() == nil {
				conn, err := pgx.Connect(ctx, client)
				tried.Add(1)
				if err == nil {
					in.Add(1)
					conn.Close(context.Background())
				}
			}
		})
	}
	for range 50 {
		if shut, err := db.OpenForSession(ctx); err != nil || !shut {
			t.Fatalf("found shut: %v, %v", shut, err)
		}
		conn, err := db.Connect(ctx, purpose.Control)
		if err != nil {
			t.Fatal(err)
		}
		conn.Close(ctx)
		if err := db.RefuseConnections(ctx); err != nil {
			t.Fatal(err)
		}
	}
	stop()
	clients.Wait()
	if in.Load() != 0 || tried.Load() == 0 {
		t.Errorf("%d of %d tries of clients got in", in.Load(), tried.Load())
	}
}

// A client that is logging in while the database is being closed is terminated too.
func TestNobodyStays(t *testing.T) {
	open, client, admin := doorOf(t, "stays", "-1")
	db := open()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var clients sync.WaitGroup
	for range 12 {
		clients.Go(func() {
			for ctx.Err() == nil {
				conn, err := pgx.Connect(ctx, client)
				if err == nil {
					_ = conn.PgConn().WaitForNotification(ctx)
					conn.Close(context.Background())
				}
			}
		})
	}
	const rounds = 100
	stayed := 0
	for round := range rounds {
		if err := db.AllowConnections(ctx); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Duration(round%5) * time.Millisecond)
		if err := db.ShutOut(ctx); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Millisecond)
		var n int
		if err := admin.QueryRow(ctx, "SELECT count(*) FROM pg_stat_activity WHERE datname = 'stays' AND usename = 'stays_client'").Scan(&n); err != nil {
			t.Fatal(err)
		}
		if n > 0 {
			stayed++
		}
	}
	stop()
	clients.Wait()
	if stayed != 0 {
		t.Errorf("%d of %d times a client stayed in a database that was shut", stayed, rounds)
	}
}

// The server's timeouts end the idle connections of clients, but not those that the
// sidecar keeps for later.
func TestStandingBy(t *testing.T) {
	open, client, admin := doorOf(t, "idle", "-1")
	postgrestest.Exec(t, admin, "ALTER DATABASE idle SET idle_session_timeout = '50ms'")
	own, err := open().Connect(t.Context(), purpose.Control)
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close(context.Background())
	other, err := pgx.Connect(t.Context(), client)
	if err != nil {
		t.Fatal(err)
	}
	if err := other.PgConn().WaitForNotification(t.Context()); !IsCode(err, "57P05") {
		t.Errorf("a client that is idle is told %v, want idle_session_timeout", err)
	}
	if err := own.Ping(t.Context()); err != nil {
		t.Errorf("the sidecar's connection: %v", err)
	}
}

// TestMakeRoom: where clients have used up max_connections, the sidecar gets in all the same,
// and the client that is in a transaction stays.
func TestMakeRoom(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"max_connections": "40"})
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE ROLE client LOGIN", "CREATE DATABASE shop",
		"SELECT pg_replication_origin_create('quorate_0000000000000001_d0000000000000001_' || oid) FROM pg_database WHERE datname = 'shop'")
	ctx := t.Context()
	dsn := strings.Replace(server.DSN("postgres"), "postgres@", "client@", 1)
	var clients []*pgx.Conn
	for {
		conn, err := pgx.Connect(ctx, dsn)
		if Crowded(err) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
		clients = append(clients, conn)
	}
	busy := clients[0]
	if _, err := busy.Exec(ctx, "BEGIN"); err != nil {
		t.Fatal(err)
	}
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	connect := func() error { // as a region with a further database does
		for range 28 {
			conn, err := db.Connect(ctx, purpose.Control)
			if err != nil {
				return err
			}
			defer conn.Close(context.Background())
		}
		return nil
	}
	for tries := 0; ; tries++ {
		err := connect()
		if err == nil && tries > 0 {
			break
		}
		if !Crowded(err) || tries > 20 {
			t.Fatalf("the sidecar connects to a full server: %v", err)
		}
		if tries == 0 { // From then on MakeRoom has its connection.
			eventually.NoError(t, time.Minute, "the reserved connections are free", func(ctx context.Context) error {
				return admin.QueryRow(ctx, "SELECT WHERE NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = $1)", db.SessionName(purpose.Control)).Scan()
			})
		}
		if _, err := db.MakeRoom(ctx); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := busy.Exec(ctx, "COMMIT"); err != nil {
		t.Errorf("a transaction was ended: %v", err)
	}
}
