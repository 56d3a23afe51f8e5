package typenumbers

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/snapshot"
)

var (
	shared    postgrestest.Shared
	databases int
)

func TestMain(m *testing.M) { postgrestest.Run(m, &shared) }

// database is a database with a superuser's session.
type database struct {
	*pgx.Conn
	server *postgres.Server
	name   string
}

func newDatabase(t *testing.T, s *postgres.Server, purpose string) database {
	t.Helper()
	databases++
	name := fmt.Sprint(purpose, databases)
	admin := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE "+name+" TEMPLATE template0")
	must(t, admin.Close(t.Context()))
	return database{postgrestest.Connect(t, s, name), s, name}
}

// regions are a leader and a follower that replays its commands.
type regions struct {
	leader, follower database
	replayer         *pgx.Conn
}

func newRegions(t *testing.T, s *postgres.Server) *regions {
	t.Helper()
	r := &regions{leader: newDatabase(t, s, "leader"), follower: newDatabase(t, s, "follower")}
	for _, db := range []database{r.leader, r.follower} {
		must(t, catalog.Install(t.Context(), db.Conn, catalog.Options{ClusterID: "c", Region: db.name, Level: catalog.LevelMax}))
	}
	postgrestest.Exec(t, r.leader.Conn, "SELECT pg_create_logical_replication_slot(current_database(), 'test_decoding')")
	must(t, catalog.OpenFence(t.Context(), r.leader.Conn, catalog.DefaultShard, 1, 1))
	r.replayer = postgrestest.Connect(t, s, r.follower.name)
	postgrestest.Exec(t, r.replayer, "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('quorate_' || current_database())",
		"SELECT pg_replication_origin_session_setup('quorate_' || current_database())", "SET session_replication_role = replica")
	return r
}

// replay runs the commands that the leader has captured since the last call, in one transaction.
func (r *regions) replay(t *testing.T) {
	t.Helper()
	messages := column(t, r.leader.Conn, "SELECT data FROM pg_logical_slot_get_changes(current_database(), NULL, NULL) WHERE data LIKE $1",
		"message: transactional: 1 prefix: "+entry.DDLPrefix+",%")
	must(t, pgx.BeginFunc(t.Context(), r.replayer, func(tx pgx.Tx) error {
		for _, message := range messages {
			_, content, _ := strings.Cut(message, " content:")
			if err := catalog.ReplayDDL(t.Context(), tx, []byte(content)); err != nil {
				return err
			}
		}
		return nil
	}))
}

// Open implements snapshot.Source.
func (db database) Open(ctx context.Context) (*snapshot.Exported, error) {
	conn, err := pgx.Connect(ctx, db.server.DSN(db.name))
	if err != nil {
		return nil, err
	}
	e := &snapshot.Exported{ConnString: db.server.DSN(db.name), Release: func() { conn.Close(context.Background()) }}
	if _, err = conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ"); err == nil {
		err = conn.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&e.SnapshotName)
	}
	if err != nil {
		e.Release()
		return nil, err
	}
	return e, nil
}

// seed loads an image of the source into a new database of a server.
func seed(t *testing.T, source database, s *postgres.Server) database {
	t.Helper()
	images, err := snapshot.NewServer(snapshot.ServerConfig{ClusterID: "c", Source: source, BinDir: source.server.BinDir})
	must(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	server := grpc.NewServer()
	images.Register(server)
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	defer func() {
		server.Stop()
		must(t, <-served)
	}()
	client, err := grpc.NewClient(listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(t, err)
	defer client.Close()
	db := newDatabase(t, s, "seeded")
	_, err = snapshot.Load(t.Context(), snapshot.LoadConfig{ClusterID: "c", ConnString: s.DSN(db.name), Client: client, BinDir: s.BinDir,
		Dir: filepath.Join(t.TempDir(), "load"), Prepare: catalog.Prepare})
	must(t, err)
	return db
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// column returns the results of a query that has one column, of type text.
func column(t *testing.T, conn *pgx.Conn, query string, args ...any) []string {
	t.Helper()
	rows, _ := conn.Query(t.Context(), query, append([]any{pgx.QueryExecModeExec}, args...)...)
	values, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	return values
}
