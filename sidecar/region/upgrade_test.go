package region

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/pgservertest"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/test/eventually"
)

// TestUpgradePassesLocks: a client that has locked one of our tables and leaves its transaction
// open does not hold up the upgrade of the schema for ever, and HEALTH names it meanwhile.
func TestUpgradePassesLocks(t *testing.T) {
	open, _ := ownDatabase(t, "upgraded")
	db := open()
	conn, err := db.Connect(t.Context(), purpose.SetUp)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	installed := catalog.Options{ClusterID: "1", Region: "r1", Level: catalog.LevelMax}
	if err := catalog.Install(t.Context(), conn, installed); err != nil {
		t.Fatal(err)
	}
	client := postgrestest.Connect(t, ownServers.Server(t), "upgraded")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	health := func(r *Region) string {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.health.Report("main", time.Now()).String()
	}

	// Within max_reader_delay the client is named and left alone.
	postgrestest.Exec(t, client, "BEGIN", "LOCK TABLE quorate.identity")
	r := newRegion(&config.Config{Replay: config.Replay{MaxReaderDelay: time.Hour}})
	done := make(chan error, 1)
	go func() { done <- r.upgrade(ctx, db, conn, installed) }()
	for !strings.Contains(health(r), "idle in transaction") {
		select {
		case err := <-done:
			t.Fatalf("the upgrade ended with %v before HEALTH named the session", err)
		case <-time.After(10 * time.Millisecond):
		}
	}
	postgrestest.Exec(t, client, "ROLLBACK")
	if err := <-done; err != nil || health(r) != "ok" {
		t.Fatalf("after the client's transaction: %v; HEALTH says: %s", err, health(r))
	}

	// After that time the client is ended.
	postgrestest.Exec(t, client, "BEGIN", "LOCK TABLE quorate.identity")
	r = newRegion(&config.Config{Replay: config.Replay{MaxReaderDelay: time.Second}})
	if err := r.upgrade(ctx, db, conn, installed); err != nil || health(r) != "ok" {
		t.Errorf("beside a transaction that stays open: %v; HEALTH says: %s", err, health(r))
	}
	if client.Ping(ctx) == nil {
		t.Error("the client's session has outlasted the upgrade")
	}
}

// TestUpgradePassesCommits: pg_upgrade leaves neither fence nor replication slot. A client's COMMIT
// that waits for the sidecar then holds a lock that the fence needs, and nothing would release it.
func TestUpgradePassesCommits(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "quorate"})
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "SET synchronous_commit = local", "CREATE DATABASE app")
	db, err := pgserver.New(pgserver.Config{
		Postgres: config.Postgres{DSN: server.DSN("app"), ApplicationName: "quorate"}, Shard: "main", Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	client := postgrestest.Connect(t, server, "app")
	postgrestest.Exec(t, client, "SET synchronous_commit = local", "CREATE TABLE t (id int)", "RESET synchronous_commit")
	returned := make(chan error, 1)
	go func() {
		_, err := client.Exec(context.WithoutCancel(t.Context()), "INSERT INTO t VALUES (1)")
		returned <- err
	}()
	conn, err := db.Connect(t.Context(), purpose.SetUp)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	for waits := false; !waits; {
		if err := conn.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')").Scan(&waits); err != nil {
			t.Fatal(err)
		}
	}
	r := newRegion(&config.Config{Replay: config.Replay{MaxReaderDelay: time.Hour}})
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := r.upgrade(ctx, db, conn, catalog.Options{ClusterID: "1", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Errorf("upgrade beside a COMMIT that waits: %v", err)
	}
	if err := <-returned; err == nil {
		t.Error("the commit was acknowledged, although no other region has it")
	}
	var kept int
	if err := conn.QueryRow(t.Context(), "SELECT count(*) FROM public.t").Scan(&kept); err != nil || kept != 1 {
		t.Errorf("%d rows are left, want 1: %v", kept, err)
	}
}

// TestUpgradeBesideWaitingCommit: an upgrade ends a COMMIT that waits for the sidecar only if that is
// in its way, and then no other client is left to read the commit.
func TestUpgradeBesideWaitingCommit(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "quorate", "synchronous_commit": "local"})
	admin := postgrestest.Connect(t, server, "postgres")
	const stale = "UPDATE quorate.version SET objects = 'stale'"
	for _, tc := range []struct {
		name      string
		outdate   string // gives the upgrade something to do
		commit    string // waits for the sidecar
		elsewhere bool   // in another database
		behind    string // another client's, which waits for the commit
		closes    bool
	}{
		{name: "unchanged", outdate: "SELECT", commit: "CREATE TABLE made (id int)"},
		{name: "not_in_the_way", outdate: stale, commit: "INSERT INTO t VALUES (1)"},
		{name: "in_the_way", outdate: stale, commit: "CREATE TABLE made (id int)", closes: true},
		{name: "through_a_chain", outdate: stale, commit: "INSERT INTO t VALUES (1)", behind: "TABLE quorate.status; INSERT INTO t VALUES (1)", closes: true},
		{name: "from_another_database", outdate: stale, commit: "ALTER ROLE from_another_database_client CONNECTION LIMIT 9", elsewhere: true,
			behind: "TABLE quorate.status; ALTER ROLE from_another_database_client CONNECTION LIMIT 8", closes: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			open, dsn := pgservertest.Database(t, server, tc.name)
			db := open()
			conn, err := db.Connect(ctx, purpose.SetUp)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close(ctx)
			postgrestest.Exec(t, conn, "CREATE TABLE public.t (id int PRIMARY KEY)")
			installed := catalog.Options{ClusterID: "1", Region: "r1", Level: catalog.LevelMax}
			if err := errors.Join(catalog.Install(ctx, conn, installed), catalog.OpenFence(ctx, conn, "main", 1, 1)); err != nil {
				t.Fatal(err)
			}
			postgrestest.Exec(t, conn, tc.outdate)
			reader := postgrestest.Connect(t, server, tc.name)

			// waiting returns when a new session waits for an event, with its process and its result.
			waiting := func(database, sql, event string) (uint32, <-chan error) {
				client, err := pgx.Connect(ctx, server.DSN(database)+"?synchronous_commit=on")
				if err != nil {
					t.Fatal(err)
				}
				pid, returned := client.PgConn().PID(), make(chan error, 1)
				go func() {
					defer client.Close(ctx)
					_, err := client.Exec(ctx, sql)
					returned <- err
				}()
				eventually.True(t, time.Minute, "the session waits for "+event, func() bool { return waitsFor(ctx, t, admin, pid, event) })
				return pid, returned
			}
			database := tc.name
			if tc.elsewhere {
				database = "postgres"
			}
			committer, returned := waiting(database, tc.commit, "SyncRep")
			if tc.behind != "" {
				waiting(tc.name, tc.behind, "transactionid")
			}

			r := newRegion(&config.Config{Replay: config.Replay{MaxReaderDelay: time.Hour}})
			if err := r.upgrade(ctx, db, conn, installed); err != nil {
				t.Fatalf("upgrade: %v", err)
			}
			entered, read := enterAs(t, dsn), reader.Ping(ctx)
			if (entered != nil) != tc.closes || (read != nil) != tc.closes {
				t.Errorf("a new client gets %v, and a connected one %v; want errors: %v", entered, read, tc.closes)
			}
			if tc.closes {
				if err := <-returned; err == nil || ctx.Err() != nil {
					t.Errorf("the COMMIT returned %v, want the end of its session", err)
				}
			} else if !waitsFor(ctx, t, admin, committer, "SyncRep") {
				t.Error("the COMMIT waits no longer")
			}
		})
	}
}

func waitsFor(ctx context.Context, t *testing.T, admin *pgx.Conn, pid uint32, event string) (waits bool) {
	t.Helper()
	if err := admin.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = $2)", int32(pid), event).Scan(&waits); err != nil {
		t.Fatalf("does session %d wait for %s: %v", pid, event, err)
	}
	return waits
}

// A gateway that is down keeps the level from rising, and HEALTH names it.
func TestGatewayThatIsDownHoldsOnlyTheLevel(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer() // it answers no question
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	cfg := &config.Config{Region: "r1", Regions: []config.Region{{Name: "r1", Kind: config.KindVoter}, {Name: "app1", Kind: config.KindGateway, Peer: l.Addr().String()}}}
	access, err := cluster.NewAccess(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	clients := cluster.NewClients(cfg, access)
	defer clients.Close()
	r := New(Config{Shards: shard.Config{Region: cfg, Others: cluster.NewRegions(cfg, clients), Name: "main", Group: 1, Logger: slog.New(slog.DiscardHandler)}})
	r.main.Join(groupOf(t, paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "app1", Kind: paxosgroup.Learner}}, NextID: 3}))
	behind := r.newConnection(t.Context(), nil, nil).membersBehind(t.Context())
	if got := awaitedGateways(cfg, behind); !strings.HasSuffix(got, "until these gateways are upgraded and answer, or are removed: app1") {
		t.Errorf("HEALTH says %q", got)
	}
	if got := awaitedGateways(cfg, nil); got != "" {
		t.Errorf("after the upgrade HEALTH says %q", got)
	}
}
