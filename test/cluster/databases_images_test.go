package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/sidecar/postgres/pgserver"
	"quorate/test/eventually"
)

// seededDatabases is a cluster with three databases, which have equally named tables.
type seededDatabases struct {
	*Cluster
	names []string
}

// ask returns the one text that a query selects in a database. Any other statement gives no text.
func (c seededDatabases) ask(ctx context.Context, region, database, query string) (answer string, err error) {
	conn, err := pgx.Connect(ctx, pgserver.WithDatabase(c.DSN(region), database))
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	results, err := conn.PgConn().Exec(ctx, query).ReadAll()
	if err == nil && len(results[0].Rows) > 0 {
		answer = string(results[0].Rows[0][0])
	}
	return answer, err
}

func (c seededDatabases) await(region, query, want string) {
	c.t.Helper()
	c.Eventually(3*time.Minute, region+": "+query, func(ctx context.Context) error {
		got, err := c.ask(ctx, region, "postgres", query)
		if err == nil && got != want {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}

// A change that an image has and the log repeats, or that neither has, leaves a difference: the table has no key.
const seededWrite = "INSERT INTO item DEFAULT VALUES; INSERT INTO keyless VALUES (lastval())"

// write commits in all databases of the leader until stop is called.
func (c seededDatabases) write(leader string) (stop func()) {
	ctx, done := c.t.Context(), make(chan struct{})
	var writers sync.WaitGroup
	for _, name := range c.names {
		writers.Go(func() {
			conn, err := pgx.Connect(ctx, pgserver.WithDatabase(c.DSN(leader), name))
			for err == nil {
				select {
				case <-done:
					conn.Close(ctx)
					return
				case <-time.After(10 * time.Millisecond):
					_, err = conn.Exec(ctx, seededWrite)
				}
			}
			if ctx.Err() == nil {
				c.t.Errorf("write in database %q: %v", name, err)
			}
		})
	}
	c.t.Cleanup(writers.Wait)
	return func() {
		close(done)
		writers.Wait()
	}
}

// awaitSame waits until the regions have the same rows, and the same properties, in each database.
func (c seededDatabases) awaitSame(regions ...string) {
	c.t.Helper()
	c.AwaitEqual(regions...)
	const content = `SELECT concat_ws(' ', (SELECT count(*) || '/' || sum(id) FROM item), (SELECT count(*) || '/' || sum(id) FROM keyless), 'mood'::regtype::oid,
		datdba::regrole, pg_encoding_to_char(encoding), datconnlimit, has_database_privilege('public', oid, 'TEMP'),
		ARRAY(SELECT setrole::regrole || '=' || c FROM pg_db_role_setting, unnest(setconfig) c WHERE setdatabase = d.oid AND c LIKE 'work%' ORDER BY 1))
		FROM pg_database d WHERE datname = current_database()`
	c.Eventually(time.Minute, "equal databases", func(ctx context.Context) error {
		for _, name := range c.names {
			want, err := c.ask(ctx, regions[0], name, content)
			for _, region := range regions[1:] {
				got, failed := c.ask(ctx, region, name, content)
				if err = errors.Join(err, failed); err != nil || got != want {
					return errors.Join(err, fmt.Errorf("database %q: %s has %s, %s has %s", name, regions[0], want, region, got))
				}
			}
		}
		return nil
	})
}

// awaitSeeded waits until a region's last copy has come from another, and nothing else is left of the seeding.
func (c seededDatabases) awaitSeeded(region, from string) {
	c.t.Helper()
	seeded := regexp.MustCompile(`"database seeded".*"peer_region":"(\w+)"`)
	c.Eventually(3*time.Minute, region+" is seeded from "+from, func(context.Context) error {
		log, err := os.ReadFile(filepath.Join(c.Dir, region, "log", "quorate.log"))
		if all := seeded.FindAllSubmatch(log, -1); len(all) == 0 || string(all[len(all)-1][1]) != from {
			return errors.Join(err, fmt.Errorf("its log has %q", all))
		}
		return nil
	})
	c.await(region, `SELECT concat_ws(' ', (SELECT count(*) FROM pg_database WHERE oid >= 16384), (SELECT count(*) FROM pg_replication_slots),
		(SELECT count(*) FROM pg_replication_origin))`, "3 3 3")
}

// A region gets three databases at one slot while all of them take writes, from a follower and from the leader.
func TestSeedSeveralDatabases(t *testing.T) {
	t.Parallel()
	c := seededDatabases{Cluster: Start(t, Options{Regions: 3, SteadyLeader: true})}
	leader := c.Leader()
	seeded, follower := c.Others(leader)[0], c.Others(leader)[1]
	c.names = []string{c.Connect(leader).Config().Database, "shop", `it's "odd"/é`}
	c.Exec(leader, "CREATE ROLE shopkeeper", "CREATE DATABASE shop OWNER shopkeeper CONNECTION LIMIT 60",
		"CREATE DATABASE "+pgx.Identifier{c.names[2]}.Sanitize()+" TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'")
	for _, name := range c.names {
		c.Do("create tables", func(ctx context.Context) error {
			_, err := c.ask(ctx, leader, name, `CREATE TYPE mood AS ENUM ('fine'); CREATE TABLE item (id bigserial PRIMARY KEY, m mood DEFAULT 'fine');
				CREATE TABLE keyless (id bigint); `+seededWrite)
			return err
		})
	}
	c.Exec(leader, "REVOKE TEMP ON DATABASE shop FROM PUBLIC", "ALTER DATABASE shop SET work_mem = '5MB'", "ALTER ROLE shopkeeper IN DATABASE shop SET work_mem = '6MB'")

	// From a follower, into a new server that is killed half way.
	stop := c.write(leader)
	c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, seeded) })
	c.StartAgain(seeded)
	c.await(seeded, "SELECT count(*) FROM pg_database WHERE starts_with(datname, 'quorate_seed_')", "2")
	c.KillNow(seeded, sandbox.Both)
	c.StartAgain(seeded)
	c.awaitSeeded(seeded, follower)
	stop()
	c.awaitSame(c.Names...)

	// From the leader, beside the databases that it replaces. Without the new replica's vote no quorum would be left.
	eventually.True(t, time.Minute, seeded+" votes", func() bool { return c.logged(leader, "replica caught up and votes now") > 0 })
	c.KillNow(follower, sandbox.Sidecar)
	stop = c.write(leader)
	c.AllowCopy(seeded)
	c.Command("replay", "seed", "--region", seeded)
	c.awaitSeeded(seeded, leader)
	stop()
	c.awaitSame(leader, seeded)

	// The image had no marks, so this shows that the sequences of all databases were marked again.
	c.KillNow(leader, sandbox.Both)
	c.StartAgain(follower)
	if c.Leader(seeded, follower) != seeded {
		c.HandOver(seeded)
	}
	for _, name := range c.names {
		c.Do("write in "+name, func(ctx context.Context) error {
			if _, err := c.ask(ctx, seeded, name, seededWrite); err != nil {
				return err
			}
			newest, err := c.ask(ctx, seeded, name, "SELECT max(id) = (SELECT last_value FROM item_id_seq) FROM item")
			if err == nil && newest != "t" {
				err = errors.New("the sequence has gone back")
			}
			return err
		})
	}
	c.awaitSame(seeded, follower)
}
