package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// TestOutcomeOfACommit asks all regions what became of transactions: one that committed,
// one that was rolled back, and one whose leader was killed while it waited for others.
func TestOutcomeOfACommit(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	others := c.Others(leader)
	c.Exec(leader, "CREATE TABLE t (id int PRIMARY KEY)")
	client := c.Connect(leader)
	// begin writes a row, and returns the id of the transaction.
	begin := func(row int) (id string) {
		t.Helper()
		must(t, client, "BEGIN", fmt.Sprintf("INSERT INTO t VALUES (%d)", row))
		if err := client.QueryRow(t.Context(), "SELECT quorate.transaction_id()").Scan(&id); err != nil {
			t.Fatal(err)
		}
		return id
	}
	outcome := c.awaitOutcome

	committed := begin(1)
	outcome(leader, committed, "unsettled")
	must(t, client, "COMMIT")
	for _, region := range others {
		reader := c.Connect(region)
		must(t, reader, "SELECT quorate.read_after('"+committed+"')")
		var rows int
		if err := reader.QueryRow(t.Context(), "SELECT count(*) FROM t").Scan(&rows); err != nil || rows != 1 {
			t.Errorf("%s shows %d rows after the transaction that wrote one: %v", region, rows, err)
		}
	}
	// A client locks quorate.log for longer than the region waits to add to it.
	locker := c.Connect(others[0])
	must(t, locker, "BEGIN READ WRITE", "LOCK TABLE quorate.log_columns IN SHARE MODE")
	late := begin(5)
	must(t, client, "COMMIT")
	time.Sleep(5 * time.Second)
	must(t, locker, "ROLLBACK")
	outcome(others[0], late, "committed")
	undone := begin(2)
	must(t, client, "ROLLBACK")
	outcome(leader, undone, "never")
	// What changes nothing replicated is not in the log.
	var idle string
	must(t, client, "BEGIN", "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING")
	if err := client.QueryRow(t.Context(), "SELECT quorate.transaction_id()").Scan(&idle); err != nil {
		t.Fatal(err)
	}
	must(t, client, "COMMIT")
	outcome(leader, idle, "committed")
	outcome(leader, "r9"+undone[2:], "unknown")

	// Another region has led for less than the second after which the state is published.
	c.HandOver(others[0])
	c.HandOver(leader)
	client = c.Connect(leader)
	running := begin(4)
	for range 20 {
		var is string
		if err := c.Connect(leader).QueryRow(t.Context(), "SELECT quorate.outcome($1)", running).Scan(&is); err != nil || is != "unsettled" {
			t.Fatalf("a running transaction is %s, %v", is, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
	must(t, client, "ROLLBACK")

	watcher := c.Connect(leader)
	for _, region := range others {
		c.Do("pause "+region, func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
	}
	lost := begin(3)
	ended := make(chan error, 1)
	go func() {
		_, err := client.Exec(context.Background(), "COMMIT")
		ended <- err
	}()
	c.Eventually(time.Minute, "the commit is in the server's WAL", func(ctx context.Context) error {
		if len(ended) > 0 { // The lease has run out first.
			return nil
		}
		return watcher.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep'", client.PgConn().PID()).Scan()
	})
	c.KillNow(leader, sandbox.Both)
	if err := <-ended; err == nil {
		t.Fatal("COMMIT returned without other regions")
	}
	for _, region := range others {
		c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}
	successor := c.Leader(others...)
	var is string
	c.Eventually(30*time.Second, "the outcome is settled", func(ctx context.Context) error {
		if err := c.Connect(successor).QueryRow(ctx, "SELECT quorate.outcome($1)", lost).Scan(&is); err != nil {
			return err
		}
		if is == "unsettled" {
			return errors.New(is)
		}
		return nil
	})
	// The others may have received the entry before they stopped, or not.
	var there bool
	if err := c.Connect(successor).QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM t WHERE id = 3)").Scan(&there); err != nil {
		t.Fatal(err)
	}
	if want := map[bool]string{true: "committed", false: "never"}[there]; is != want {
		t.Errorf("the outcome is %s, want %s", is, want)
	}
	c.StartAgain(leader)
	c.AwaitEqual()
	for _, region := range []string{leader, others[0], others[1]} {
		outcome(region, committed, "committed")
		outcome(region, undone, "never")
		outcome(region, lost, is)
	}
	for _, bad := range []string{"", "r1", "r1:0:1:2"} {
		if _, err := c.Connect(successor).Exec(t.Context(), "SELECT quorate.outcome($1)", bad); err == nil {
			t.Errorf("%q is taken for a transaction id", bad)
		}
	}
}

// awaitOutcome asks a region what became of a transaction until it says want.
func (c *Cluster) awaitOutcome(region, id, want string) {
	c.t.Helper()
	c.Eventually(30*time.Second, "the outcome in "+region, func(ctx context.Context) error {
		var is string
		if err := c.Connect(region).QueryRow(ctx, "SELECT quorate.outcome($1)", id).Scan(&is); err != nil {
			return err
		}
		if is != want {
			return fmt.Errorf("%s says %s of %s, want %s", region, is, id, want)
		}
		return nil
	})
}

// TestOutcomeInShards asks about transactions of two shards whose leaders are killed, one after
// the other. Which log a transaction would be in is part of its id.
func TestOutcomeInShards(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	others := c.without(leader)
	c.Exec(leader, "CREATE SCHEMA eu", "CREATE TABLE eu.t (id int PRIMARY KEY)", "CREATE TABLE t (id int PRIMARY KEY)")
	c.ctl("shard", "create", "eu", "--schema", "eu", "--leader", others[0])
	// begin writes in a table as soon as a region takes that.
	begin := func(region, table string) (client *pgx.Conn, id string) {
		t.Helper()
		c.Eventually(time.Minute, region+" takes writes of "+table, func(ctx context.Context) error {
			client = c.Connect(region)
			if _, err := client.Exec(ctx, "BEGIN; INSERT INTO "+table+" SELECT count(*) FROM "+table); err != nil {
				return err
			}
			return client.QueryRow(ctx, "SELECT quorate.transaction_id()").Scan(&id)
		})
		return client, id
	}
	client, committed := begin(others[0], "eu.t")
	c.awaitOutcome(leader, committed, "unsettled")
	must(t, client, "COMMIT")
	_, lost := begin(others[0], "eu.t")
	early := query[string](c, others[0], "SELECT quorate.transaction_id()") // it has not written yet
	_, other := begin(leader, "t")
	c.KillNow(others[0], sandbox.Both)
	for _, region := range []string{leader, others[1]} {
		c.awaitOutcome(region, committed, "committed")
		c.awaitOutcome(region, lost, "never")
		c.awaitOutcome(region, early, "unknown")
	}
	c.awaitOutcome(others[1], other, "unsettled")
	c.StartAgain(others[0])
	c.AwaitEqual()
	c.KillNow(leader, sandbox.Both)
	for _, region := range others {
		c.awaitOutcome(region, committed, "committed")
		c.awaitOutcome(region, lost, "never")
		c.awaitOutcome(region, other, "never")
	}
}

// TestCommitInDoubt kills the leader while clients of all kinds commit through gateways that keep no sessions.
// The error that a client gets names its transaction, and the outcome of that is what the
// rows say. Without a name the transaction has left nothing, unless the whole region was lost:
// a commit can overtake its id, and then nobody can be asked for that.
func TestCommitInDoubt(t *testing.T) {
	c := Start(t, Options{Regions: 3, WAN: sandbox.WANGlobal, Settings: SessionsEnd()}) // where commits are under way for long
	c.Exec(c.Leader(), "CREATE TABLE t (id int PRIMARY KEY)")
	c.AwaitEqual()
	kinds := map[string]func(ctx context.Context, conn *pgx.Conn, row int) error{
		"simple query": func(ctx context.Context, conn *pgx.Conn, row int) error {
			_, err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO t VALUES (%d)", row))
			return err
		},
		"extended query": func(ctx context.Context, conn *pgx.Conn, row int) error {
			_, err := conn.Exec(ctx, "INSERT INTO t VALUES ($1)", row)
			return err
		},
		"pipeline": func(ctx context.Context, conn *pgx.Conn, row int) error {
			b := &pgx.Batch{}
			b.Queue("SELECT 1")
			b.Queue("INSERT INTO t VALUES ($1)", row)
			return conn.SendBatch(ctx, b).Close()
		},
		"transaction": func(ctx context.Context, conn *pgx.Conn, row int) error {
			return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, "INSERT INTO t VALUES ($1)", row)
				return err
			})
		},
	}
	type lost struct {
		kind string
		row  int
		err  error
	}
	rows, named := 0, 0
	const connections sandbox.Part = "connections" // are cut, and made again
	for _, part := range []sandbox.Part{sandbox.Both, sandbox.Postgres, sandbox.Sidecar, connections} {
		leader := c.Leader()
		var clients sync.WaitGroup
		all := make(chan lost, 3*len(kinds))
		for _, region := range c.Names {
			if region == leader && part != sandbox.Postgres {
				continue // its clients lose the gateway as well
			}
			for kind, write := range kinds {
				conn, err := pgx.Connect(t.Context(), c.GatewayAt(region, "gateway", ""))
				if err != nil {
					t.Fatal(err)
				}
				first := rows
				rows += 1000
				clients.Go(func() {
					defer conn.Close(context.Background())
					for row := first; row < first+1000; row++ {
						if err := write(t.Context(), conn, row); err != nil {
							all <- lost{kind + " in " + region, row, err}
							return
						}
					}
				})
			}
		}
		time.Sleep(2 * time.Second)
		if part == connections {
			c.Do("reset", func(ctx context.Context) error { return c.ResetConnections(ctx, leader) })
		} else {
			c.KillNow(leader, part)
		}
		if part == sandbox.Sidecar { // it goes on leading, with what the server has committed meanwhile
			c.StartAgain(leader)
		}
		clients.Wait()
		close(all)
		if part != connections {
			c.StartAgain(leader)
		}
		c.AwaitEqual()
		conn := c.Connect(c.Leader())
		for l := range all {
			is := "never"
			var pg *pgconn.PgError
			if errors.As(l.err, &pg) && pg.Code == "08007" {
				named++
				// The commit may still wait for the regions to connect again, and no region shows it until then.
				c.Eventually(time.Minute, pg.Detail+" to be settled", func(ctx context.Context) error {
					if err := conn.QueryRow(ctx, "SELECT quorate.outcome($1)", pg.Detail).Scan(&is); err != nil || is != "unsettled" {
						return err
					}
					return errors.New(is)
				})
				c.AwaitEqual()
			}
			var there bool
			if err := conn.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM t WHERE id = $1)", l.row).Scan(&there); err != nil {
				t.Fatal(err)
			}
			want := map[bool]string{true: "committed", false: "never"}[there]
			overtaken := part == sandbox.Both && there && pg != nil && pg.Code == "08006" && strings.Contains(pg.Detail, "may have been committed")
			if is != want && !overtaken {
				t.Errorf("%s killed, %s: the outcome is %s, want %s, after %+v", part, l.kind, is, want, l.err)
			}
			t.Logf("%s killed, %s: %s after %v", part, l.kind, want, l.err)
		}
	}
	if named < 4 {
		t.Errorf("only %d errors named a transaction", named)
	}
}
