package main

import (
	"context"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/replication/catalog"
)

// fence measures how much the triggers that keep writers out of followers cost on a
// leader. It runs TPC-B in databases of one server without any replication, with
// the triggers in one of them.
func (b *bench) fence(ctx context.Context) error {
	s, postmaster, stop, err := b.bareServer(ctx, "fence")
	if err != nil {
		return err
	}
	defer stop()
	const fenced, idle, plain = "fenced", "idle", "plain"
	for _, db := range []string{fenced, idle, plain} {
		if err := exec1(ctx, s.DSN("postgres"), "CREATE DATABASE "+db); err != nil {
			return err
		}
		if err := b.initTPCB(ctx, s.DSN(db), b.fenceScale); err != nil {
			return err
		}
	}
	if err := installFence(ctx, s.DSN(fenced)); err != nil {
		return err
	}
	if err := exec1(ctx, s.DSN(idle), idleTriggers); err != nil {
		return err
	}
	if err := exec1(ctx, s.DSN(plain), "CHECKPOINT"); err != nil {
		return err
	}
	var all []contender
	for _, db := range []string{fenced, idle, plain} {
		all = append(all, database{s, postmaster, db})
	}
	results, err := b.turns(ctx, all, tpcb, 4, b.fenceTurns)
	if err != nil {
		return err
	}
	with, least, without := results[0], results[1], results[2]
	b.report.add(with.beside(without, "fence_tpcb", "", "the same server, no fence"))
	b.report.add(least.beside(without, "fence_tpcb_idle", "", "the same server, no fence; here with triggers that do nothing"))
	micros := func(r result) float64 { return r.cpu.micros(r.commits, leaderServer) }
	b.report.add(figure{name: "fence_tpcb_cpu", quorate: micros(with), peer: micros(without), unit: "us", peerIs: "processor time of a transaction in the server, no fence"})
	b.report.add(figure{name: "fence_tpcb_idle_cpu", quorate: micros(least), peer: micros(without), unit: "us", peerIs: "the same with triggers that do nothing"})
	return nil
}

// database is a contender without replicas.
type database struct {
	server     *postgres.Server
	postmaster int
	called     string
}

func (d database) name() string                 { return d.called }
func (d database) is() string                   { return "database " + d.called }
func (d database) dsn() string                  { return d.server.DSN(d.called) }
func (d database) Carried() uint64              { return 0 }
func (d database) settle(context.Context) error { return nil }

func (d database) processes(context.Context) processes {
	return processes{leaderServer: {d.postmaster}}
}

// idleTriggers are called as often as the fence, and do nothing.
const idleTriggers = `
CREATE FUNCTION idle() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
DO $$ DECLARE t text; BEGIN
    FOREACH t IN ARRAY '{accounts,branches,history,tellers}'::text[] LOOP
        EXECUTE format('CREATE TRIGGER idle BEFORE INSERT OR DELETE OR UPDATE OR TRUNCATE ON pgbench_%s EXECUTE FUNCTION idle()', t);
    END LOOP;
END $$`

// bareServer starts a server without any replication.
func (b *bench) bareServer(ctx context.Context, name string) (_ *postgres.Server, postmaster int, stop func(), err error) {
	spawn := newChildren()
	defer func() {
		if err != nil {
			spawn.close()
		}
	}()
	port, err := ports.Free()
	if err != nil {
		return nil, postmaster, nil, err
	}
	s := &postgres.Server{BinDir: b.pgBin, Dir: filepath.Join(b.dir, name), Port: port, Settings: serverSettings(), Spawn: spawn.start}
	// Vacuum would fall into one turn and not into its pair.
	s.Settings["autovacuum"] = "off"
	if err := s.Init(ctx); err != nil {
		return nil, postmaster, nil, err
	}
	if postmaster, err = s.Start(ctx); err != nil {
		return nil, postmaster, nil, err
	}
	return s, postmaster, func() {
		stop, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		if err := s.Stop(stop, syscall.SIGQUIT); err != nil {
			b.progress("stop postgres: %v", err)
		}
		spawn.close()
	}, nil
}

// installFence prepares the database as a sidecar prepares that of a leader.
func installFence(ctx context.Context, dsn string) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer closeNow(conn)
	if err := catalog.Install(ctx, conn, catalog.Options{ClusterID: "bench", Region: first, Level: catalog.LevelMax}); err != nil {
		return err
	}
	if err := catalog.OpenFence(ctx, conn, catalog.DefaultShard, 1, 1); err != nil {
		return err
	}
	// The server must not wait for a sidecar that is not there.
	var standbys string
	if err := conn.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&standbys); err != nil {
		return err
	}
	if standbys != "" {
		return fmt.Errorf("synchronous_standby_names is %q", standbys)
	}
	return nil
}
