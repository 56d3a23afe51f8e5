package upgrade

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

// The sidecars of an older release are killed at a bad moment. The leader r1 has a commit that it has not captured.
// The follower r3 has entries that it has not applied, and lacks later ones. r2, which leads the shard, stays
// absent while the others start with this tree's programs. Writes resume without it, and its released sidecar is
// refused. When it is upgraded too, everything that the release had is there, and no region has needed a new copy.
func TestColdUpgrade(t *testing.T) {
	for _, from := range older {
		t.Run(from.name, func(t *testing.T) {
			flags := []string{"--feed"}
			if from.since(release03) {
				flags = append(flags, "--backup")
			}
			ctx, r := found(t, from, flags...)
			s := openShop(r)
			keepsVerifiers := func() {}
			if from.since(release09) {
				keepsVerifiers = r.ownVerifiers(ctx)
			}
			s.work(ctx)
			r.AwaitEqual()
			exposedKey := r.keyOf(ctx, "r1", "pg_read_all_data")
			if from.since(release03) {
				r.prepare("backup", "now")
			}

			r.kill(ctx, "r3", sandbox.Postgres)
			s.work(ctx)
			r.kill(ctx, "r3", sandbox.Sidecar)
			s.work(ctx)
			r.AwaitEqual("r1", "r2")
			want := s.killBeforeCapture(ctx)

			r.install("r1")
			r.start(ctx, "r1")
			r.awaitCampaign("r1") // Otherwise r3 could take over without the last commit.
			r.install("r3")
			r.start(ctx, "r3")
			for _, region := range []string{"r1", "r3"} {
				r.awaitContent(region, want)
			}
			s.work(ctx)
			r.AwaitEqual("r1", "r3")

			r.refusesForgotten(ctx, "r2", func() { r.Exec(r.Leader("r1", "r3"), s.event("beside a forgotten sidecar")) })
			r.install("r2")
			r.start(ctx, "r2")
			r.AwaitEqual()
			r.awaitNewestLevel()
			r.HandOver("r3")
			s.work(ctx)
			s.check(ctx)
			keepsVerifiers()
			r.sharesNextPassword(ctx)
			r.Command("verify")
			if from.since(release03) {
				r.restoresLatest(ctx)
				r.Command("backup", "verify")
			}
			if readable := exposedKey != ""; from.since(release03) && readable != (from == release03) {
				t.Errorf("pg_read_all_data could read the key before the upgrade: %t", readable)
			}
			if r.keyOf(ctx, "r1", "NONE") == exposedKey || r.keyOf(ctx, "r1", "pg_read_all_data") != "" {
				t.Error("r1 must have a key that pg_read_all_data has never been able to read")
			}
		})
	}
}

// shop is an application that uses whatever its cluster's release has.
type shop struct {
	*upgrading
	rounds     int
	events     []string            // the notes in table events, in their order
	roles      []string            // the roles that it has created
	databases  []string            // its further databases, each with one note for each round since its creation
	subscriber *cluster.Subscriber // nil if the release has no replication slots
}

func openShop(r *upgrading) *shop {
	r.t.Helper()
	s := &shop{upgrading: r}
	if leader := r.Leader(); leader != "r1" {
		r.prepare("leader", "transfer", "--to", "r1")
	}
	r.exec("CREATE TABLE events (id serial PRIMARY KEY, note text)", "CREATE SEQUENCE numbers CACHE 10",
		`CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, number bigint UNIQUE DEFAULT nextval('numbers'),
			price numeric(10,4), quantity int, total numeric(10,2) GENERATED ALWAYS AS (price * quantity) STORED,
			item text, words tsvector GENERATED ALWAYS AS (to_tsvector('simple', item)) STORED)`,
		"CREATE TABLE keyless (n int)", "CREATE SCHEMA eu", "CREATE TABLE eu.orders (id serial, round int)")
	if r.from.since(release02) {
		r.prepare("shard", "create", "eu", "--schema", "eu", "--leader", "r2")
	}
	if r.from.since(release03) {
		r.exec("CREATE PUBLICATION shop FOR TABLE events")
		r.prepare("slot", "allow", "postgres", "--tables", "by-name")
		s.subscriber = r.StartSubscriber()
		s.subscriber.Exec("CREATE TABLE events (id int, note text)") // Without a key, a row that comes twice stays twice.
		s.subscriber.Subscribe("shop", r.ConsumerDSN("postgres"))
		s.subscriber.AwaitCopies()
	}
	if r.from.since(release09) {
		r.exec("INSERT INTO orders (price, quantity) VALUES (1.2345, 3), (1.2345, 5)",
			"ALTER TABLE orders ALTER total TYPE numeric(12,4)", // Only the leader knows which rows keep their rounded total.
			"CREATE VIEW visitors AS SELECT inet_client_addr() AS address")
	}
	return s
}

// work changes rows, the schema, roles and sequences, in every shard and database.
func (s *shop) work(ctx context.Context) {
	s.t.Helper()
	s.rounds++
	round := strconv.Itoa(s.rounds)
	s.exec(s.event("round "+round),
		"INSERT INTO orders (price, quantity, item) SELECT 1.2345, n, 'item ' || n FROM generate_series(1, 20) n",
		"UPDATE orders SET quantity = quantity + 1 WHERE id % 2 = 0", "DELETE FROM orders WHERE id % 7 = 0",
		"INSERT INTO keyless VALUES (1), (1), (NULL)",
		"CREATE TYPE mood"+round+" AS ENUM ('calm', 'tense')",
		fmt.Sprintf("CREATE TABLE round%s (id int PRIMARY KEY, mood mood%[1]s DEFAULT 'calm', body text)", round),
		"INSERT INTO round"+round+" (id, body) SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, 2000) n", // a large transaction
		"ALTER TABLE round"+round+" ADD price numeric DEFAULT 9.99, ALTER id TYPE bigint",
		"CREATE INDEX ON round"+round+" (mood)")
	if s.from.since(release02) {
		s.exec("UPDATE keyless SET n = 2 WHERE n IS NULL")
	}
	if s.confirmsRoles(ctx) {
		s.roles = append(s.roles, "clerk"+round)
		s.exec("CREATE ROLE clerk" + round + " LOGIN PASSWORD 'secret' IN ROLE pg_monitor")
	}
	if s.from.since(release03) {
		s.exec("SELECT lo_from_bytea(" + round + ", 'scan')")
	}
	if s.from.since(release06) && s.rounds <= 2 { // r3 finds the creation of the second one in its backlog.
		s.databases = append(s.databases, "further"+round)
		s.exec("CREATE DATABASE further" + round)
		s.In("further"+round).Exec(s.Leader(), "CREATE TABLE notes (id serial PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED)")
	}
	for _, name := range s.databases {
		s.In(name).Exec(s.Leader(), "INSERT INTO notes DEFAULT VALUES")
	}
	s.writeShard("INSERT INTO eu.orders (round) SELECT " + round + " WHERE NOT EXISTS (SELECT FROM eu.orders WHERE round = " + round + ")")
}

// event returns the statement that writes a row for the feed and the subscriber.
func (s *shop) event(note string) string {
	s.events = append(s.events, note)
	return "INSERT INTO events (note) VALUES ('" + note + "')"
}

// writeShard runs a statement in whichever region leads the shard. A session may be ended while the shard moves, so
// the statement must be safe to repeat.
func (s *shop) writeShard(sql string) {
	s.t.Helper()
	s.Eventually(time.Minute, "a write in the shard", func(ctx context.Context) (all error) {
		for _, region := range s.Status(ctx).Regions {
			if region.SidecarPID == 0 {
				continue
			}
			conn, err := pgx.Connect(ctx, s.DSN(region.Region))
			if err == nil {
				_, err = conn.Exec(ctx, sql)
				conn.Close(ctx)
			}
			if err == nil {
				return nil
			}
			all = errors.Join(all, err)
		}
		return all
	})
}

// confirmsRoles reports whether the leader can confirm a command on roles. Release 0.3 cannot on the minor releases of
// PostgreSQL that appeared after it.
func (s *shop) confirmsRoles(ctx context.Context) bool {
	s.t.Helper()
	const newestKnown = 150018
	leader := s.Leader()
	if s.from != release03 || s.isUpgraded(leader) {
		return true
	}
	var version int
	if err := s.Connect(leader).QueryRow(ctx, "SELECT current_setting('server_version_num')::int").Scan(&version); err != nil {
		s.t.Fatal(err)
	}
	if version > newestKnown {
		s.t.Logf("NOT RUN: commands on roles before the upgrade: this release needs PostgreSQL 15.18 or older for them")
	}
	return version <= newestKnown
}

// killBeforeCapture kills the sidecars of r1 and r2, and then commits a transaction in r1, whose COMMIT waits.
// It returns the database's content with that transaction.
func (s *shop) killBeforeCapture(ctx context.Context) map[string]string {
	s.t.Helper()
	// Its own connection, because the COMMIT may still wait when the test ends.
	conn, err := pgx.Connect(ctx, s.DSN("r1"))
	if err != nil {
		s.t.Fatal(err)
	}
	_, err = conn.Exec(ctx, "BEGIN; "+s.event("not captured")+`; UPDATE orders SET price = 2.3456, item = 'other' WHERE id % 3 = 0;
		CREATE TABLE late (id int PRIMARY KEY); INSERT INTO late VALUES (1)`)
	if err != nil {
		s.t.Fatal(err)
	}
	content, err := cluster.Content(ctx, conn)
	if err != nil {
		s.t.Fatal(err)
	}
	s.kill(ctx, "r1", sandbox.Sidecar)
	s.kill(ctx, "r2", sandbox.Sidecar)
	pid, ended := conn.PgConn().PID(), make(chan struct{})
	go func() {
		defer close(ended)
		defer conn.Close(ctx)
		if _, err := conn.Exec(ctx, "COMMIT"); err != nil { // The upgrade may need its locks, and end the session.
			s.t.Logf("the COMMIT that was not captured: %v", err)
		}
	}()
	s.t.Cleanup(func() { <-ended })
	watch := s.Connect("r1")
	defer watch.Close(ctx)
	s.Eventually(time.Minute, "a COMMIT that waits for the sidecar", func(ctx context.Context) error {
		return watch.QueryRow(ctx, "SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep'", pid).Scan()
	})
	return content
}

// check compares all regions and consumers with what the shop has written.
func (s *shop) check(ctx context.Context) {
	s.t.Helper()
	if err := s.Differences(ctx, time.Minute); err != nil {
		s.t.Fatal(err)
	}
	for _, region := range s.Names {
		s.awaitTrue(s.DSN(region), "SELECT array_agg(note ORDER BY id) = $1 FROM events", s.events)
		s.awaitTrue(s.DSN(region), "SELECT count(*) = $1 AND count(DISTINCT id) = $1 FROM eu.orders", s.rounds)
		s.awaitTrue(s.DSN(region), `SELECT count(*) = cardinality($1::text[]) FROM pg_authid
			WHERE rolname = ANY ($1) AND rolpassword IS NOT NULL AND pg_has_role(oid, 'pg_monitor', 'MEMBER')`, s.roles)
		if s.from.since(release03) {
			s.awaitTrue(s.DSN(region), "SELECT count(*) = $1 FROM pg_largeobject_metadata WHERE lo_get(oid) = 'scan'", s.rounds)
		}
		for _, database := range append([]string{"app"}, s.databases...) {
			s.awaitTrue(s.In(database).DSN(region), `SELECT to_regnamespace('pg_quorate_builtins') IS NOT NULL
				AND (SELECT count(*) FROM quorate.wrapped_builtins) = (SELECT count(*) FROM quorate.wrappers())`)
		}
		if s.from.since(release09) { // The stored call is now one of the wrapper.
			s.awaitTrue(s.DSN(region), `SELECT EXISTS (SELECT FROM visitors) AND EXISTS (SELECT FROM pg_depend d JOIN pg_rewrite w ON w.oid = d.objid
				WHERE w.ev_class = 'visitors'::regclass AND d.refobjid = 'inet_client_addr'::regproc)`)
		}
		for i, name := range s.databases {
			s.awaitTrue(s.In(name).DSN(region), "SELECT count(*) = $1 FROM notes WHERE twice = id * 2", s.rounds-i)
		}
	}
	s.Eventually(2*time.Minute, "each event once in the feed", func(ctx context.Context) error {
		rows, err := s.FeedRows(ctx, "r3", admin.MainShard, "public", "events")
		var notes []string
		for _, row := range rows {
			notes = append(notes, row["note"])
		}
		if err == nil && !slices.Equal(notes, s.events) {
			err = fmt.Errorf("it has %q, want %q", notes, s.events)
		}
		return err
	})
	if s.subscriber != nil {
		s.subscriber.AwaitEqual()
	}
}

// awaitContent waits until a region has exactly these tables and rows.
func (r *upgrading) awaitContent(region string, want map[string]string) {
	r.t.Helper()
	r.Rarely().Eventually(2*time.Minute, "all commits in "+region, func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, r.DSN(region))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		got, err := cluster.Content(ctx, conn)
		if err == nil && !maps.Equal(got, want) {
			err = fmt.Errorf("it has %v, want %v", got, want)
		}
		return err
	})
}

// keyOf returns a digest of the key of a region's messages; empty if the role cannot read the key.
func (r *upgrading) keyOf(ctx context.Context, region, role string) (digest string) {
	r.t.Helper()
	conn := r.Connect(region)
	defer conn.Close(ctx)
	_, err := conn.Exec(ctx, "SET ROLE "+role)
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT coalesce(max(md5(ddl_key)), '') FROM quorate.identity").Scan(&digest)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return digest
}

// awaitCampaign waits until a region is ready to lead, and lacks only votes.
func (r *upgrading) awaitCampaign(region string) {
	r.t.Helper()
	r.Eventually(time.Minute, "the campaign of "+region, func(context.Context) error {
		if s := r.Region(region); s.Role != admin.RoleCandidate {
			return fmt.Errorf("it is a %s: %s", s.Role, s.Health)
		}
		return nil
	})
}
