package xidfloor

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// busy returns the processor time of all threads of some processes.
func busy(pids ...int) (all time.Duration) {
	for _, pid := range pids {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
		for _, thread := range threads {
			var ran time.Duration
			stat, _ := os.ReadFile(thread) // it may have ended
			_, _ = fmt.Sscan(string(stat), &ran)
			all += ran
		}
	}
	return all
}

func (r *region) processes(b *testing.B) []int {
	rows, _ := r.conn.Query(b.Context(), "SELECT pid FROM pg_stat_activity")
	pids, err := pgx.CollectRows(rows, pgx.RowTo[int])
	if err != nil {
		b.Fatal(err)
	}
	return pids
}

// BenchmarkFollow measures processor time while a leader assigns 2000 ids a second, for one second
// an iteration. The follower's server also decodes its WAL, as it does for capture. The figure for
// the keepers includes the leader's, and this benchmark.
func BenchmarkFollow(b *testing.B) {
	c := startRegions(b, "leader", "follower")
	leader, follower := c.all[0], c.all[1]
	postgrestest.Exec(b, follower.conn, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
	stream, err := pgconn.Connect(b.Context(), follower.server.DSN("postgres")+"?replication=database")
	if err != nil {
		b.Fatal(err)
	}
	defer stream.Close(b.Context())
	options := pglogrepl.StartReplicationOptions{PluginArgs: []string{"proto_version '1'", "publication_names 'none'"}}
	if err := pglogrepl.StartReplication(b.Context(), stream, "s", 0, options); err != nil {
		b.Fatal(err)
	}
	leader.leads.Store(true)
	eventually.True(b, time.Minute, "the leader reports", func() bool { return follower.hears(leader, 0) })
	pids := follower.processes(b)
	began, server, keepers := time.Now(), busy(pids...), busy(os.Getpid())
	tick := time.NewTicker(time.Second / 4)
	defer tick.Stop()
	for b.Loop() {
		for range 4 {
			leader.use(b, 500)
			<-tick.C
		}
	}
	share := 100 / time.Since(began).Seconds()
	b.ReportMetric((busy(pids...)-server).Seconds()*share, "%core-server")
	b.ReportMetric((busy(os.Getpid())-keepers).Seconds()*share, "%core-keepers")

	leader.stop()
	began, server = time.Now(), busy(pids...)
	if err := follower.BeforeWrites(b.Context(), leader.name); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64((busy(pids...) - server).Milliseconds()), "cpu-ms/failover")
	b.ReportMetric(float64(time.Since(began).Milliseconds()), "wall-ms/failover")
}
