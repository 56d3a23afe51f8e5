package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// AllowSlots creates a role that may read all tables and use the cluster's replication slots. Its password is its
// name. flags are those of paxosctl slot allow.
func (c *Cluster) AllowSlots(role string, flags ...string) {
	c.t.Helper()
	c.Exec(c.Leader(), fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%[1]s' IN ROLE pg_read_all_data", role))
	c.Command(append([]string{"slot", "allow", role}, flags...)...)
}

// ConsumerDSN returns the URL with which a role of AllowSlots connects to the gateways of some regions; without any, of all.
func (c *Cluster) ConsumerDSN(role string, regions ...string) string {
	c.t.Helper()
	var addresses []string
	for _, r := range c.desc.Regions {
		if r.HasDatabase() && (len(regions) == 0 || slices.Contains(regions, r.Name)) {
			addresses = append(addresses, r.Address("gateway"))
		}
	}
	u, err := url.Parse(c.DSN(c.Names[0]))
	if err != nil {
		c.t.Fatal(err)
	}
	return fmt.Sprintf("postgres://%s:%[1]s@%s%s?connect_timeout=15", role, strings.Join(addresses, ","), u.Path)
}

// Subscriber is a PostgreSQL server outside the cluster.
type Subscriber struct {
	Server *postgres.Server
	c      *Cluster
}

// StartSubscriber runs one until the test ends. It notices failures, and tries again, sooner than by default.
func (c *Cluster) StartSubscriber() *Subscriber {
	c.t.Helper()
	return c.StartSubscriberFrom("")
}

// StartSubscriberFrom is StartSubscriber with the programs in a directory.
func (c *Cluster) StartSubscriberFrom(bin string) *Subscriber {
	c.t.Helper()
	return &Subscriber{c: c, Server: postgrestest.StartFrom(c.t, bin, map[string]string{
		"fsync": "off", "wal_retrieve_retry_interval": "200ms", "wal_receiver_status_interval": "1s", "wal_receiver_timeout": "8s",
		"max_logical_replication_workers": "16", "max_worker_processes": "24", "max_replication_slots": "20",
	})}
}

// Connect opens a session that ends with the test at the latest.
func (s *Subscriber) Connect() *pgx.Conn {
	s.c.t.Helper()
	return postgrestest.Connect(s.c.t, s.Server, "postgres")
}

// Exec runs statements, each in its own transaction.
func (s *Subscriber) Exec(statements ...string) {
	s.c.t.Helper()
	conn := s.Connect()
	defer conn.Close(context.Background())
	postgrestest.Exec(s.c.t, conn, statements...)
}

// Subscribe subscribes to the publication of the same name. The tables must exist.
func (s *Subscriber) Subscribe(name, dsn string) {
	s.c.t.Helper()
	s.Exec(fmt.Sprintf("CREATE SUBSCRIPTION %s CONNECTION '%s' PUBLICATION %[1]s", name, dsn))
}

// SubscribeTo publishes the tables of an Appender under a name, creates them in the subscriber, and subscribes.
// The subscriber's table appended has no key, so that a row that arrives twice stays there twice.
func (s *Subscriber) SubscribeTo(a *Appender, name, dsn string) {
	s.c.t.Helper()
	s.c.Exec(s.c.Leader(), fmt.Sprintf("CREATE PUBLICATION %s FOR TABLE %s.appended, %[2]s.clients", name, a.schema))
	s.Exec("CREATE SCHEMA IF NOT EXISTS "+a.schema, "SET search_path = "+a.schema,
		"CREATE TABLE appended (client int, number int, at timestamptz)", "CREATE TABLE clients (client int PRIMARY KEY, last int, appended int)")
	s.Subscribe(name, dsn)
}

// AwaitStream waits until an Appender has made further commits, and the subscriber has as many rows as were
// acknowledged by then.
func (s *Subscriber) AwaitStream(a *Appender) {
	s.c.t.Helper()
	a.AwaitProgress(s.c.t, 20, 2*time.Minute)
	s.awaitCount("rows in the subscriber", "SELECT count(*) FROM "+a.schema+".appended", a.Acked())
}

// Differs compares each table of the subscriber with that of a region.
func (s *Subscriber) Differs(ctx context.Context, region string) error {
	var contents [2]map[string]string
	for i, dsn := range []string{s.Server.DSN("postgres"), s.c.DSN(region)} {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		if _, err = conn.Exec(ctx, "SET timezone = 'UTC'"); err == nil {
			contents[i], err = Content(ctx, conn)
		}
		conn.Close(ctx)
		if err != nil {
			return err
		}
	}
	for table, has := range contents[0] {
		if want := contents[1][table]; has != want {
			return fmt.Errorf("%s: the subscriber has %s, %s has %s; %s", table, has, region, want, s.endOfLog())
		}
	}
	return nil
}

// AwaitEqual waits until the subscriber has the rows that the leader has. Writers have stopped.
func (s *Subscriber) AwaitEqual() {
	s.c.t.Helper()
	leader := s.c.Leader()
	s.c.Eventually(time.Minute, "a subscriber that equals the cluster", func(ctx context.Context) error {
		sleep(ctx, 100*time.Millisecond)
		return s.Differs(ctx, leader)
	})
}

// AwaitCopies waits until all subscriptions have copied their tables.
func (s *Subscriber) AwaitCopies() {
	s.c.t.Helper()
	s.awaitCount("copies of all tables", "SELECT bool_and(srsubstate IN ('s', 'r'))::int FROM pg_subscription_rel", 1)
}

// awaitCount waits until a count in the subscriber is at least so high.
func (s *Subscriber) awaitCount(what, sql string, least int) {
	s.c.t.Helper()
	conn := s.Connect()
	defer conn.Close(context.Background())
	s.c.Eventually(2*time.Minute, what, func(ctx context.Context) error {
		var n int
		if err := conn.QueryRow(ctx, sql).Scan(&n); err != nil || n < least {
			return errors.Join(err, fmt.Errorf("%d of %d; %s", n, least, s.endOfLog()))
		}
		return nil
	})
}

func (s *Subscriber) endOfLog() string {
	log, _ := os.ReadFile(s.Server.LogFile()) // it only explains
	return "the subscriber's log ends with:\n" + string(log[max(0, len(log)-1500):])
}
