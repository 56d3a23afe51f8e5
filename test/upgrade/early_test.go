package upgrade

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
)

// The leader holds back the answers about an early commit also for a gateway that knows nothing of them.
func TestEarlyCommitThroughOlderGateway(t *testing.T) {
	postgrestest.SkipIfShort(t)
	old := programsOf(t.Context(), t, releasedWithShards)
	cluster.Binaries(t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	r := found(ctx, t, old)
	r.exec("CREATE TABLE counter (n int PRIMARY KEY)", "INSERT INTO counter VALUES (0)")
	cluster.AppenderSchema(r.Cluster, r.Leader())
	r.writers = cluster.StartAppender(r.Cluster, 1)
	defer r.writers.Stop()
	r.upgrade(ctx, "r2")
	r.writers.Stop()
	r.HandOver("r2")
	open := func(commit string) *pgx.Conn {
		cfg, err := pgx.ParseConfig(r.GatewayAt("r1", "gateway", "") + "?quorate.commit=" + commit)
		if err != nil {
			t.Fatal(err)
		}
		cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { t.Errorf("the client gets notice %s", n.Code) }
		conn, err := pgx.ConnectConfig(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		return conn
	}
	writer, reader, direct := open("early"), open("wait"), r.Connect("r2")
	r.Eventually(time.Minute, "a permit to commit early", func(context.Context) error {
		results, err := writer.PgConn().Exec(ctx, "BEGIN; UPDATE counter SET n = 1; SHOW synchronous_commit").ReadAll()
		if err != nil || string(results[2].Rows[0][0]) == "off" {
			return err
		}
		_, err = writer.Exec(ctx, "ROLLBACK")
		return errors.Join(errors.New("the server would wait"), err)
	})

	// The older region is part of every majority that it can reach, so the commit is stopped before it is proposed.
	var walsender int
	if err := direct.QueryRow(ctx, "SELECT pid FROM pg_stat_replication WHERE sync_state = 'sync'").Scan(&walsender); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(walsender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resume := func() { _ = syscall.Kill(walsender, syscall.SIGCONT) } // it may have ended
	defer resume()
	answers := make(chan error, 2)
	ask := func(conn *pgx.Conn, sql string) {
		_, err := conn.Exec(ctx, sql)
		answers <- err
	}
	go ask(writer, "COMMIT")
	r.Eventually(time.Minute, "the commit to be visible", func(context.Context) error {
		return direct.QueryRow(ctx, "SELECT FROM counter WHERE n = 1").Scan()
	})
	go ask(reader, "SELECT n FROM counter")
	time.Sleep(500 * time.Millisecond)
	if len(answers) > 0 {
		t.Error("a client of the older gateway is answered before the commit is effective")
	}
	resume()
	if err := errors.Join(<-answers, <-answers); err != nil {
		t.Error(err)
	}
}
