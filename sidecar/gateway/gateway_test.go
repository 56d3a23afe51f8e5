package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/cluster"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/shard/verdict"
	"quorate/test/eventually"
	"quorate/tracing/wait"
)

// election says in all regions of a test who leads, and which shards there are.
type election struct {
	mu      sync.Mutex
	leader  string // of main
	beside  []besideMain
	changed chan struct{}
	terms   map[string]uint64 // counts the elections and placements of each shard

	unconfirmed uint64                      // the transaction that no majority has
	confirmed   func(context.Context) error // what Confirmed does; nil: nothing

	behind atomic.Bool // replay does not show the newest commits
	looks  []string    // the calls of Fresh, each with its region and its logs

	judge   *verdict.Judge // nil: no session is kept
	returns atomic.Uint64  // how often a region has lost the lead and regained it
}

// besideMain is another shard.
type besideMain struct {
	name, schema string
	leader       string // empty: it is folded
}

func (e *election) elect(region string) {
	e.set(func() {
		e.leader = region
		e.terms[routing.MainShard]++
	})
}

func (e *election) set(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f()
	close(e.changed)
	e.changed = make(chan struct{})
}

// place makes a shard, or has another region lead it; empty: it is folded.
func (e *election) place(name, schema, leader string) {
	e.set(func() {
		e.beside = slices.DeleteFunc(slices.Clone(e.beside), func(s besideMain) bool { return s.name == name })
		e.beside = append(e.beside, besideMain{name, schema, leader})
		e.terms[name]++
	})
}

// standing is a region's view of an election.
type standing struct {
	*election
	region string
}

func (s standing) Names() ([]string, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names := []string{routing.MainShard}
	for _, one := range s.beside {
		names = append(names, one.name)
	}
	return names, s.changed
}

func (s standing) find(shard string) besideMain {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.beside, func(one besideMain) bool { return one.name == shard }); i >= 0 {
		return s.beside[i]
	}
	return besideMain{}
}

func (standing) Joining(string) []string         { return nil }
func (s standing) Schemas(shard string) []string { return []string{s.find(shard).schema} }
func (s standing) Folded(shard string) bool      { return s.find(shard).leader == "" }

func (s standing) Leader(shard string) (string, <-chan struct{}, <-chan struct{}) {
	leader := s.find(shard).leader
	s.mu.Lock()
	defer s.mu.Unlock()
	if leader == "" {
		leader = s.leader
	}
	return leader, s.changed, nil
}

func (s standing) OwnTerm(shard string) (order [3]uint64, leads bool) {
	leader := s.find(shard).leader
	s.mu.Lock()
	defer s.mu.Unlock()
	if order[0] = s.terms[shard]; leader == "" {
		leader, order[1] = s.leader, s.terms[routing.MainShard]
	}
	return order, leader == s.region
}

func (standing) Opened(string) time.Time { return time.Time{} }

func (s standing) TakesWrites(shard string) bool {
	leader, _, _ := s.Leader(shard)
	return leader == s.region
}

func (s standing) Fresh(ctx context.Context, logs []string) error {
	s.mu.Lock()
	s.looks = append(s.looks, s.region+":"+strings.Join(logs, "+"))
	s.mu.Unlock()
	for s.behind.Load() && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	return ctx.Err()
}

func (s standing) Verdicts() *verdict.Judge {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.judge
}

func (standing) NoteFailover(wait.Failover) {}

func (standing) NoteAnswer(string, wait.Answer, time.Duration) {}

func (s standing) Departures() uint64 { return s.returns.Load() }

func (s standing) Returned(string) uint64 { return s.returns.Load() }

func (s standing) Unconfirmed(xids []uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(xids, s.unconfirmed)
}

func (s standing) Confirmed(ctx context.Context, _ uint32, _ bool) error {
	s.mu.Lock()
	confirmed := s.confirmed
	s.mu.Unlock()
	if confirmed == nil {
		return nil
	}
	return confirmed(ctx)
}

// oldRegion has a sidecar that knows no gateway.
const oldRegion = "r3"

// regions are the gateways of two regions, each beside a server of its own. They share the
// roles below, with the same verifiers, as where roles are replicated.
type regions struct {
	*election
	names    []string
	servers  map[string]*postgres.Server
	gateways map[string]*Gateway
	ca       string
}

// start starts them; r1 leads. Clients need passwords of pg_hba.conf too, except for role
// trusted. Change edits what a gateway is made of.
func start(t *testing.T, change ...func(*Config)) *regions {
	t.Helper()
	all := &regions{election: &election{leader: "r1", terms: map[string]uint64{}, changed: make(chan struct{})}, names: []string{"r1", "r2"},
		servers: map[string]*postgres.Server{}, gateways: map[string]*Gateway{}}
	free := func() string {
		port, err := ports.Free()
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("127.0.0.1:%d", port)
	}
	dir := t.TempDir()
	authority, err := credentials.NewAuthority(dir, "test")
	if err != nil {
		t.Fatal(err)
	}
	all.ca = authority.CA()
	var list []config.Region
	for _, name := range append(all.names, oldRegion) {
		list = append(list, config.Region{Name: name, Peer: free()})
	}
	ctx, cancel := context.WithCancel(context.Background())
	running, ctx := errgroup.WithContext(ctx)
	t.Cleanup(func() {
		cancel()
		if err := running.Wait(); err != nil {
			t.Error(err)
		}
	})
	configure := func(i int, name string) (*config.Config, *cluster.Access, *slog.Logger) {
		files, err := authority.Issue(dir, name, credentials.Identity{Region: name}, []string{"localhost", "127.0.0.1"}, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		cfg := config.Default()
		cfg.Cluster, cfg.Region, cfg.Regions = "test", name, list
		cfg.EnforcePgHBA = false // ownline_test.go turns it on
		cfg.Listen.Peer, cfg.Listen.Postgres, cfg.Listen.PostgresRead = list[i].Peer, free(), free()
		cfg.TLS = config.TLS{CA: files.CA, Cert: files.Cert, Key: files.Key}
		log := slog.New(slog.NewTextHandler(t.Output(), nil)).With("region", name)
		access, err := cluster.NewAccess(&cfg, log)
		if err != nil {
			t.Fatal(err)
		}
		return &cfg, access, log
	}
	old, access, _ := configure(len(all.names), oldRegion)
	running.Go(func() error { return cluster.Serve(ctx, old, access, func(*grpc.Server) {}) })
	for i, name := range all.names {
		server := postgrestest.Start(t, map[string]string{"max_connections": "30"})
		all.servers[name] = server
		admin := postgrestest.Connect(t, server, "postgres")
		postgrestest.Exec(t, admin, "CREATE DATABASE app")
		hba := filepath.Join(server.DataDir(), "pg_hba.conf")
		before, err := os.ReadFile(hba)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(hba, append([]byte("local all postgres trust\nlocal all all peer\nhost all postgres,trusted 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n"), before...), 0o600); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, admin, "SELECT pg_reload_conf()")

		cfg, access, log := configure(i, name)
		cfg.Postgres.DSN = server.DSN("app")
		if name == "r2" { // at its socket only the sidecar gets in
			cfg.Postgres.DSN = fmt.Sprintf("postgres://postgres@/app?host=%s&port=%d", server.Dir, server.Port)
		}
		db, err := pgserver.New(pgserver.Config{Postgres: cfg.Postgres, Shard: "main", Logger: log})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(db.Close)
		peers := cluster.NewClients(cfg, access)
		t.Cleanup(peers.Close)
		made := Config{Region: cfg, Database: db, Peers: peers, Keeper: access.Keeper(), Registry: prometheus.NewRegistry(), Logger: log,
			OwnRole: func(name string) bool { return name == "postgres" }}
		for _, f := range change {
			f(&made)
		}
		g := New(made)
		if err := g.Listen(); err != nil {
			t.Fatal(err)
		}
		g.Join(standing{all.election, name}, 1)
		all.gateways[name] = g
		running.Go(func() error { return g.Run(ctx) })
		running.Go(func() error { return cluster.Serve(ctx, cfg, access, g.Register) })
	}
	one := postgrestest.Connect(t, all.servers["r1"], "app")
	var verifier string
	postgrestest.Exec(t, one, "CREATE ROLE made LOGIN PASSWORD 'secret'")
	if err := one.QueryRow(t.Context(), "SELECT rolpassword FROM pg_authid WHERE rolname = 'made'").Scan(&verifier); err != nil {
		t.Fatal(err)
	}
	all.exec(t, "CREATE TABLE content ()", "CREATE ROLE boss", "CREATE ROLE client LOGIN PASSWORD '"+verifier+"' IN ROLE boss", "CREATE ROLE trusted LOGIN PASSWORD '"+verifier+"'", "CREATE ROLE bare LOGIN",
		"CREATE ROLE expired LOGIN PASSWORD '"+verifier+"' VALID UNTIL '2020-01-01'", "CREATE ROLE locked PASSWORD '"+verifier+"'",
		"CREATE ROLE single LOGIN CONNECTION LIMIT 1 PASSWORD '"+verifier+"'",
		"SET password_encryption = md5; CREATE ROLE old LOGIN PASSWORD 'secret'", "ALTER ROLE postgres PASSWORD '"+verifier+"'")
	return all
}

// elect returns when the gateways know who leads; empty: nobody.
func (r *regions) elect(region string) {
	r.election.elect(region)
	for _, g := range r.gateways {
		for {
			leader, known, moved := g.leaders.Get(routing.MainShard)
			if known == (region != "") && (!known || leader.Region == region) {
				break
			}
			<-moved
		}
	}
}

// exec runs statements on every server.
func (r *regions) exec(t *testing.T, statements ...string) {
	t.Helper()
	for _, name := range r.names {
		conn := postgrestest.Connect(t, r.servers[name], "app")
		postgrestest.Exec(t, conn, statements...)
		conn.Close(context.Background())
	}
}

// dsn returns the URL of the port for writing of a region's gateway.
func (r *regions) dsn(region, role, options string) string {
	return fmt.Sprintf("postgres://%s@%s/app?sslmode=verify-full&sslrootcert=%s&%s", role, r.gateways[region].cfg.Region.Listen.Postgres, r.ca, options)
}

func (r *regions) readDSN(region, role string) string {
	listen := r.gateways[region].cfg.Region.Listen
	return strings.Replace(r.dsn(region, role, ""), listen.Postgres, listen.PostgresRead, 1)
}

func connect(t *testing.T, dsn string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// port returns the port of the server at the other end.
func port(t *testing.T, conn *pgx.Conn) (port int) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), "SELECT inet_server_port()").Scan(&port); err != nil {
		t.Fatal(err)
	}
	return port
}

func code(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

func gauge(t *testing.T, g *Gateway, name string) float64 {
	t.Helper()
	all, err := g.cfg.Registry.(*prometheus.Registry).Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range all {
		if m.GetName() == name {
			return m.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}

func TestNoLeader(t *testing.T) {
	t.Parallel()
	var left atomic.Bool
	all := start(t, func(c *Config) { c.leaderWait, c.HasLeft = 100*time.Millisecond, left.Load })
	for leader, want := range map[string]string{"": "no region leads"} {
		all.elect("r1")
		all.elect(leader)
		_, err := pgx.Connect(t.Context(), all.dsn("r1", "client:secret", ""))
		if code(err) != refusal.CodeCannotConnectNow || !strings.Contains(fmt.Sprintf("%+v", err)+detail(err), want) || hint(err) == "" {
			t.Errorf("leader %q: %v %s", leader, err, detail(err))
		}
	}

	// A region that has left sends all clients on, as soon as it knows no leader.
	left.Store(true)
	all.elect("r1")
	connect(t, all.readDSN("r1", "client:secret"))
	all.elect("")
	for _, dsn := range []string{all.dsn("r1", "client:secret", ""), all.readDSN("r1", "client:secret")} {
		if _, err := pgx.Connect(t.Context(), dsn); code(err) != refusal.CodeCannotConnectNow || !strings.Contains(err.Error(), "has left the cluster") {
			t.Errorf("in a region that has left: %v", err)
		}
	}
}

func TestGateway(t *testing.T) {
	t.Parallel()
	all := start(t)
	t.Run("routes", func(t *testing.T) {
		for _, from := range all.names {
			for _, role := range []string{"client:secret", "trusted:secret"} {
				if got := port(t, connect(t, all.dsn(from, role, "channel_binding=require"))); got != all.servers["r1"].Port {
					t.Errorf("from %s a writer reaches port %d", from, got)
				}
				if got := port(t, connect(t, all.readDSN(from, role))); got != all.servers[from].Port {
					t.Errorf("from %s a reader reaches port %d", from, got)
				}
			}
		}
		if n := gauge(t, all.gateways["r1"], "quorate_gateway_peer_sessions"); n != 2 {
			t.Errorf("%v sessions come from the other region", n)
		}
	})
	// Clients that know several hosts go on to the next one, even if their role is not there
	// either: it may come with the copy.
	t.Run("refuses reads of an empty copy", func(t *testing.T) {
		there := postgrestest.Connect(t, all.servers["r2"], "app")
		postgrestest.Exec(t, there, "DROP TABLE content")
		for _, role := range []string{"client:secret", "nobody:secret"} {
			if _, err := pgx.Connect(t.Context(), all.readDSN("r2", role)); code(err) != refusal.CodeCannotConnectNow || !strings.Contains(err.Error(), "being seeded") {
				t.Errorf("%s: %v", role, err)
			}
		}
		_ = port(t, connect(t, strings.Replace(all.readDSN("r2", "client:secret"), "/app?", "/postgres?", 1)))
		_ = port(t, connect(t, all.dsn("r2", "client:secret", "")))
		postgrestest.Exec(t, there, "CREATE TABLE content ()")
		_ = port(t, connect(t, all.readDSN("r2", "client:secret")))
	})
	t.Run("refuses", func(t *testing.T) {
		first := connect(t, all.dsn("r2", "single:secret", ""))
		_ = port(t, first)
		for _, tc := range []struct{ role, want string }{
			{"client:wrong", refusal.CodePassword}, {"trusted:wrong", refusal.CodePassword}, {"trusted:", refusal.CodePassword}, {"bare:secret", refusal.CodePassword}, {"bare:x", refusal.CodePassword},
			{"nobody:secret", refusal.CodePassword}, {"expired:secret", refusal.CodePassword}, {"old:secret", refusal.CodePassword},
			{"locked:secret", "28000"}, {"single:secret", refusal.CodeTooMany},
		} {
			for _, from := range all.names {
				conn, err := pgx.Connect(t.Context(), all.dsn(from, tc.role, ""))
				if err == nil {
					conn.Close(t.Context())
				}
				if code(err) != tc.want {
					t.Errorf("%s from %s: %v, want %s", tc.role, from, err, tc.want)
				}
			}
		}
	})
	t.Run("says what to do", func(t *testing.T) {
		reads, writes := connect(t, all.readDSN("r2", "client:secret")), connect(t, all.dsn("r2", "client:secret", ""))
		if _, err := reads.Exec(t.Context(), "SET default_transaction_read_only = on"); err != nil { // as where another region leads
			t.Fatal(err)
		}
		if _, err := reads.Exec(t.Context(), "CREATE TEMP TABLE t (); DROP TABLE content"); code(err) != refusal.CodeReadOnly || !strings.Contains(hint(err), "listen.postgres:") {
			t.Errorf("a write on listen.postgres_read: %v, hint %q", err, hint(err))
		}
		for sql, want := range map[string]string{"BEGIN; PREPARE TRANSACTION 'x'": onePhase, "SELECT lastval()": drawn} {
			if _, err := writes.Exec(t.Context(), sql); hint(err) != want {
				t.Errorf("%s: %v, hint %q", sql, err, hint(err))
			}
		}
		if _, err := writes.Exec(t.Context(), "SELECT pg_terminate_backend(pg_backend_pid())"); code(err) != refusal.CodeAdminShutdown || hint(err) != comeBack {
			t.Errorf("a session that the server ends: %v, hint %q", err, hint(err))
		}
	})
	t.Run("commands for one server", func(t *testing.T) { testOneServer(t, all) })
	t.Run("other databases", func(t *testing.T) {
		postgrestest.Exec(t, postgrestest.Connect(t, all.servers["r1"], "postgres"), "CREATE DATABASE other")
		for _, from := range all.names {
			for database, want := range map[string]string{"other": "25006", "postgres": "", "template1": "", "app": ""} {
				cfg, err := pgx.ParseConfig(strings.Replace(all.dsn(from, "postgres:secret", ""), "/app?", "/"+database+"?", 1))
				if err != nil {
					t.Fatal(err)
				}
				warned := false
				cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
					warned = warned || strings.Contains(n.Message, "does not replicate database other")
				}
				conn, err := pgx.ConnectConfig(t.Context(), cfg)
				if err != nil {
					t.Fatal(err)
				}
				_, err = conn.Exec(t.Context(), "CREATE TABLE made_"+from+" ()")
				if code(err) != want || warned != (want != "") {
					t.Errorf("a table in database %s from %s: %v, want %q; the client is warned: %v", database, from, err, want, warned)
				}
				const reason = "read-only transaction: Quorate does not replicate database other. Only this server has it."
				if err != nil && (!strings.Contains(err.Error(), reason) || conn.Ping(t.Context()) != nil) {
					t.Errorf("in database %s from %s, the message must name the limit, and the session must go on: %v", database, from, err)
				}
				conn.Close(t.Context())
			}
		}
	})
	t.Run("replicates", func(t *testing.T) {
		writes, reads := all.dsn("r2", "postgres:secret", ""), all.readDSN("r2", "postgres:secret")
		for _, tc := range []struct{ dsn, options, command, want string }{
			{writes, "replication=database&application_name=Quorate", "", refusal.CodeInvalidValue}, // in place of the sidecar
			{reads, "replication=database&application_name=Quorate", "", refusal.CodeInvalidValue},
			{writes, "replication=database", `CREATE_REPLICATION_SLOT "shop" LOGICAL pgoutput (SNAPSHOT 'nothing')`, refusal.CodeNotSupported},
			{writes, "replication=database", `CREATE_REPLICATION_SLOT "pg_16394_sync_16386_7123" LOGICAL pgoutput (SNAPSHOT 'nothing')`, ""},
			{writes, "replication=database", "DROP_REPLICATION_SLOT pg_16394_sync_16386_7123", ""},
			{reads, "replication=database", `CREATE_REPLICATION_SLOT "shop" LOGICAL pgoutput (SNAPSHOT 'nothing')`, ""},
			{reads, "replication=database", "DROP_REPLICATION_SLOT shop", ""},
			{writes, "replication=true", "CREATE_REPLICATION_SLOT wal PHYSICAL", refusal.CodeNotSupported},
			{writes, "replication=true", "CREATE_REPLICATION_SLOT wal TEMPORARY PHYSICAL", ""},
			{writes, "", "SELECT pg_catalog.pg_create_logical_replication_slot('shop', 'pgoutput')", refusal.CodeNotSupported},
			{writes, "", "DO $$BEGIN PERFORM pg_create_physical_replication_slot('shop'); END$$", refusal.CodeNotSupported},
			{writes, "", "SELECT pg_create_physical_replication_slot('mine', false, true), 'pg_create_physical_replication_slot()'", ""},
			{writes, "replication=true", "IDENTIFY_SYSTEM", ""}, // pg_basebackup
		} {
			conn, err := pgconn.Connect(t.Context(), tc.dsn+tc.options)
			if err == nil {
				if tc.command != "" {
					_, err = conn.Exec(t.Context(), tc.command).ReadAll()
				}
				conn.Close(t.Context())
			}
			if code(err) != tc.want || err != nil && tc.want == "" {
				t.Errorf("%s, %s on %s: %v, want %q", tc.options, tc.command, tc.dsn, err, tc.want)
			}
		}
		// After these the gateway asks for the level of reading, and such a connection has no extended protocol.
		for _, first := range []string{"SELECT version()", "SET quorate.read = local", "BEGIN; SELECT pg_is_in_recovery(); COMMIT"} {
			conn, err := pgconn.Connect(t.Context(), reads+"replication=database")
			if err != nil {
				t.Fatal(err)
			}
			for _, command := range []string{first, "IDENTIFY_SYSTEM", "SELECT 1"} {
				if _, err := conn.Exec(t.Context(), command).ReadAll(); err != nil {
					t.Errorf("%s in a replication connection, after %s: %v", command, first, err)
				}
			}
			conn.Close(t.Context())
		}
	})
	t.Run("cancels", func(t *testing.T) {
		for _, version := range []string{"3.0", "3.2"} {
			for _, from := range all.names {
				conn := connect(t, all.dsn(from, "client:secret", "max_protocol_version="+version))
				// The request arrives in the other region.
				other := all.gateways[all.names[0]]
				if from == all.names[0] {
					other = all.gateways[all.names[1]]
				}
				err := all.cancelSleep(t, conn, func() {
					other.cancel(t.Context(), pgwire.CancelKey{Process: conn.PgConn().PID(), Secret: string(conn.PgConn().SecretKey())})
				})
				if code(err) != "57014" {
					t.Errorf("protocol %s, session from %s: %v", version, from, err)
				}
				if got := len(conn.PgConn().SecretKey()); (got == longSecretBytes) != (version == "3.2") {
					t.Errorf("protocol %s has a key of %d bytes", version, got)
				}
			}
		}
	})
	t.Run("process numbers", func(t *testing.T) { testProcessNumbers(t, all) })
	t.Run("calls by built-in OIDs", func(t *testing.T) { testCallsByNumber(t, all) })
	t.Run("cancels a commit", func(t *testing.T) { testCancelledCommit(t, all) })
	t.Run("cancels a muted commit", func(t *testing.T) { testMutedCancel(t, all) })
	t.Run("knows an unconfirmed commit", func(t *testing.T) { testUnconfirmedCommit(t, all) })
	t.Run("cancels a statement that writes", func(t *testing.T) { testCancelledStatement(t, all) })
	t.Run("awaits a commit", func(t *testing.T) { testAwaitedCommit(t, all) })
	t.Run("cancels over TLS", func(t *testing.T) { testCancelEndsTLS(t, all) })
	t.Run("carries", func(t *testing.T) {
		for _, from := range all.names {
			conn := connect(t, all.dsn(from, "postgres:secret", ""))
			table := "bulk_" + from
			if _, err := conn.Exec(t.Context(), "CREATE TABLE "+table+" (id int, text text)"); err != nil {
				t.Fatal(err)
			}
			const rows = 100_000
			n, err := conn.CopyFrom(t.Context(), pgx.Identifier{table}, []string{"id", "text"}, pgx.CopyFromSlice(rows, func(i int) ([]any, error) {
				return []any{i, strings.Repeat("x", i%200)}, nil
			}))
			if err != nil || n != rows {
				t.Fatalf("COPY wrote %d rows: %v", n, err)
			}
			var long string
			if err := conn.QueryRow(t.Context(), "SELECT string_agg(text, '') FROM "+table).Scan(&long); err != nil || len(long) != rows/200*(199*200/2) {
				t.Errorf("read %d bytes: %v", len(long), err)
			}
			batch := &pgx.Batch{}
			for i := range 2000 {
				batch.Queue("SELECT text FROM "+table+" WHERE id < $1 LIMIT 1", i)
			}
			if err := conn.SendBatch(t.Context(), batch).Close(); err != nil {
				t.Errorf("pipeline: %v", err)
			}
			if _, err := conn.Exec(t.Context(), "SELECT nothing"); code(err) != "42703" || !strings.Contains(err.Error(), "nothing") {
				t.Errorf("an error of the server: %v", err)
			}
		}
	})
	t.Run("notifies", func(t *testing.T) {
		for _, from := range all.names {
			one, other := connect(t, all.dsn(from, "client:secret", "")), connect(t, all.dsn(from, "client:secret", ""))
			for _, by := range []*pgx.Conn{one, other} {
				if _, err := one.Exec(t.Context(), "LISTEN news"); err != nil {
					t.Fatal(err)
				}
				if _, err := by.Exec(t.Context(), "NOTIFY news"); err != nil {
					t.Fatal(err)
				}
				n, err := one.WaitForNotification(t.Context())
				if err != nil || (n.PID == one.PgConn().PID()) != (by == one) {
					t.Errorf("from %s: a session with number %d is notified by %+v, %v", from, one.PgConn().PID(), n, err)
				}
			}
		}
	})
	t.Run("cuts off", func(t *testing.T) { testCutOff(t, all) })
	t.Run("leader changes", func(t *testing.T) {
		var old []*pgx.Conn
		for _, from := range all.names {
			old = append(old, connect(t, all.dsn(from, "client:secret", "")))
		}
		reader := connect(t, all.readDSN("r1", "client:secret"))
		all.elect("")
		waiting := make(chan error, 1)
		go func() {
			conn, err := pgx.Connect(t.Context(), all.dsn("r1", "client:secret", ""))
			if err == nil {
				err = conn.Close(t.Context())
			}
			waiting <- err
		}()
		for _, conn := range old {
			_ = port(t, conn) // goes on until another region leads
		}
		all.elect("r2")
		if err := <-waiting; err != nil {
			t.Errorf("a client that came while no region led: %v", err)
		}
		for _, conn := range old {
			if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown {
				t.Errorf("a session of before: %v", err)
			}
		}
		_ = port(t, reader)
		if got := port(t, connect(t, all.dsn("r1", "client:secret", ""))); got != all.servers["r2"].Port {
			t.Errorf("a new session reaches port %d", got)
		}
	})
	t.Run("forgets", func(t *testing.T) {
		// One leader may lead for months, and see any number of sessions.
		g := all.gateways["r1"]
		conn, err := pgx.Connect(t.Context(), all.dsn("r1", "client:secret", ""))
		if err != nil {
			t.Fatal(err)
		}
		one := weak.Make(g.sessions.find(keyOf(conn)))
		if one.Value() == nil {
			t.Fatal("the session is not there")
		}
		if err := conn.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		eventually.True(t, time.Minute, "a session that has ended leaves memory", func() bool {
			runtime.GC()
			return one.Value() == nil
		})
	})
	// Clients that speak no TLS are let in only from this machine, and TLS begins either
	// way that PostgreSQL knows.
	t.Run("encrypts", func(t *testing.T) {
		all.elect("r1")
		_ = port(t, connect(t, strings.Replace(all.dsn("r1", "client:secret", ""), "verify-full", "disable", 1)))
		_ = port(t, connect(t, all.dsn("r1", "client:secret", "sslnegotiation=direct")))
		raw, err := net.Dial("tcp", all.gateways["r1"].cfg.Region.Listen.Postgres)
		if err != nil {
			t.Fatal(err)
		}
		defer raw.Close()
		conn := tls.Client(raw, &tls.Config{InsecureSkipVerify: true}) // no ALPN: could be a browser that was misled
		if err := conn.Handshake(); err == nil {
			_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
			if _, err := conn.Read(make([]byte, 1)); err == nil {
				t.Error("direct TLS without ALPN is answered")
			}
		}
	})
	t.Run("reads", func(t *testing.T) { testReadSetting(t, all) })
	t.Run("moves", func(t *testing.T) { testMove(t, all) })
	t.Run("moves whole", func(t *testing.T) { testMovesWhole(t, all) })
	t.Run("shards", func(t *testing.T) { testShards(t, all) })
}

func detail(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Detail
	}
	return ""
}

// cancelSleep calls cancel while a session with r1 sleeps, and returns the statement's error.
func (all *regions) cancelSleep(t *testing.T, conn *pgx.Conn, cancel func()) error {
	t.Helper()
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	sleeping := conn.PgConn().Exec(t.Context(), "SELECT pg_sleep(10)")
	awaitRow(t, admin, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%pg_sleep(10)%'")
	cancel()
	return sleeping.Close()
}
