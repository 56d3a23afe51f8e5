package standby

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
)

const database, role, password = "app", "shop", "secret"

var roles = []string{"CREATE ROLE " + role + " LOGIN CREATEDB CREATEROLE PASSWORD '" + password + "'", "GRANT CREATE ON DATABASE " + database + " TO " + role}

// change says how the leader changes.
type change struct {
	failover bool
	force    bool // a transaction is open
}

// pair is a primary with a standby that shows each commit before its COMMIT returns.
type pair struct {
	t                *testing.T
	primary, standby *postgres.Server
}

func startPair(t *testing.T) *pair {
	p := &pair{t: t, primary: postgrestest.Start(t, map[string]string{"fsync": "off", "autovacuum": "off", "track_commit_timestamp": "on",
		"synchronous_standby_names": "*", "synchronous_commit": "remote_apply"})}
	p.standby = postgrestest.StartStandby(t, p.primary)
	postgrestest.Exec(t, postgrestest.Connect(t, p.primary, "postgres"), "CREATE DATABASE "+database)
	postgrestest.Exec(t, postgrestest.Connect(t, p.primary, database), roles...)
	return p
}

func (p *pair) dsn(at place) string {
	if at == onFollower {
		return p.standby.DSN(database)
	}
	return p.primary.DSN(database)
}

// promote replaces the primary by the standby, and gives that a new one.
func (p *pair) promote(how change) {
	stop := func(ctx context.Context) error { return p.primary.Stop(ctx, syscall.SIGINT) }
	if how.failover {
		stop = p.primary.Kill
	}
	if err := stop(p.t.Context()); err != nil {
		p.t.Fatal(err)
	}
	if err := os.RemoveAll(p.primary.Dir); err != nil {
		p.t.Fatal(err)
	}
	postgrestest.Exec(p.t, postgrestest.Connect(p.t, p.standby, "postgres"), "SELECT pg_promote(true, 120)")
	p.primary, p.standby = p.standby, postgrestest.StartStandby(p.t, p.standby)
}

// regions is a cluster with the default settings that matter here.
type regions struct {
	*cluster.Cluster
	leader   string
	follower string // Clients connect to its gateway.
	killed   string
	marks    int
}

// startRegions runs the shipped daemon, unless another one is named.
func startRegions(t *testing.T, daemon string) *regions {
	c := cluster.Start(t, cluster.Options{Regions: 3, Quorate: daemon, SteadyLeader: true, Postgres: map[string]string{"track_commit_timestamp": "on"},
		Settings: map[string]string{"preferred_leader": `""`, "postgres.scratch_databases": "null"}})
	r := &regions{Cluster: c, leader: c.Leader()}
	c.Exec(r.leader, slices.Concat(roles, []string{"CREATE SCHEMA judge CREATE TABLE marks (n int PRIMARY KEY)"})...)
	return r
}

func (r *regions) dsn(at place) string {
	if at == onFollower {
		return r.GatewayAt(r.follower, "gateway_read", "")
	}
	return r.GatewayAt(r.follower, "gateway", "")
}

func (r *regions) other(random *rand.Rand) string {
	return r.Others(r.leader)[random.IntN(len(r.Names)-1)]
}

// settle returns when the follower has all commits.
func (r *regions) settle() {
	r.marks++
	r.Exec(r.leader, fmt.Sprintf("INSERT INTO judge.marks VALUES (%d)", r.marks))
	r.Eventually(hangsAfter, r.follower+" has all commits", func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, r.DSN(r.follower))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return conn.QueryRow(ctx, "SELECT FROM judge.marks, quorate.status s WHERE n = $1 AND s.leader = $2", r.marks, r.leader).Scan()
	})
}

// depose ends the leadership, and does not wait for an election.
func (r *regions) depose(how change, successor string) {
	switch {
	case how.failover:
		r.KillNow(r.leader, sandbox.Both)
		r.killed = r.leader
	case how.force:
		r.HandOver(successor, "--force")
	default:
		r.HandOver(successor)
	}
}

// awaitSuccessor returns when another region leads. A region that was killed is starting then.
func (r *regions) awaitSuccessor() {
	r.leader = r.Leader(r.Others(r.leader)...)
	if r.killed != "" {
		r.StartAgain(r.killed)
		r.killed = ""
	}
}
