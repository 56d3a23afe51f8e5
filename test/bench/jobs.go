package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// What a job may cost others: jobFactor times what it costs them beside a physical standby, plus a margin.
const (
	jobFactor     = 3
	jobWaitMargin = 250 * time.Millisecond
	jobLagMargin  = 2 * time.Second
)

// job is a bulk statement. Each finds the table as the one before has left it.
type job struct{ name, sql string }

func jobsOf(rows int) []job {
	insert := fmt.Sprintf("INSERT INTO big SELECT n, n, repeat(md5(n::text), 3) FROM generate_series(1, %d) n", rows)
	return []job{
		{"copy", fmt.Sprintf(`COPY big FROM PROGRAM 'seq %d | sed "s/.*/&\t&\t%096d/"'`, rows, 0)},
		{"update", "UPDATE big SET n = n + 1"},
		{"rollback", "BEGIN; DELETE FROM big; ROLLBACK"},
		{"refresh", "REFRESH MATERIALIZED VIEW copied"},
		{"delete", "DELETE FROM big"},
		{"insert", insert},
		{"index", "CREATE INDEX ON big (note)"},
		{"type", "DROP MATERIALIZED VIEW copied; ALTER TABLE big ALTER n TYPE bigint"},
	}
}

var jobTables = []string{
	"CREATE TABLE small (id serial PRIMARY KEY, at timestamptz NOT NULL DEFAULT clock_timestamp())",
	"CREATE TABLE big (id int PRIMARY KEY, n int, note text) WITH (autovacuum_enabled = off)",
	"CREATE MATERIALIZED VIEW copied AS TABLE big WITH NO DATA",
}

// jobPair is Quorate beside PostgreSQL with two physical standbys, of which one must have each commit.
type jobPair struct {
	ours    *quorateCluster
	peer    *quorumCommit
	peerDir string
	both    [2]migrated
}

func (p *jobPair) stop() {
	p.peer.stop()
	p.ours.stop()
}

// startJobPair starts both, and runs some statements in each.
func (b *bench) startJobPair(ctx context.Context, name, wan string, setUp []string) (*jobPair, error) {
	c, err := b.startQuorateAs(ctx, quorateOptions(filepath.Join(b.dir, name, "quorate"), wan, 3))
	if err != nil {
		return nil, err
	}
	p := &jobPair{ours: c, peerDir: filepath.Join(b.dir, name, "peer")}
	if p.peer, err = startQuorumCommit(ctx, p.peerDir, b.pgBin, wan, 0, 3); err != nil {
		c.stop()
		return nil, fmt.Errorf("start the peer: %w", err)
	}
	p.both = [2]migrated{{primary: c.dsn(), settle: c.decoded}, {primary: p.peer.dsn(), settle: p.peer.settle}}
	for i, standby := range p.peer.standbys {
		p.both[0].others = append(p.both[0].others, c.dsns[c.names[i+1]])
		p.both[1].others = append(p.both[1].others, standby.DSN(benchDatabase))
	}
	for _, m := range p.both {
		for _, sql := range setUp {
			if err := exec1(ctx, m.primary, sql); err != nil {
				p.stop()
				return nil, err
			}
		}
	}
	return p, nil
}

// runJobs runs and reports each job on both, and returns how long all have taken.
func (b *bench) runJobs(ctx context.Context, name string, pair *jobPair, jobs []job) (took [2]time.Duration, err error) {
	for _, j := range jobs {
		var seen [2]experience
		for i, m := range pair.both {
			if seen[i], err = m.run(ctx, j.sql); err != nil {
				return took, fmt.Errorf("%s: %w", j.name, err)
			}
			took[i] += seen[i].took
		}
		b.reportJob(name+"_"+j.name, seen[0], seen[1])
	}
	return took, nil
}

// jobs measures what bulk statements cost other clients. Quorate slows the large writer.
func (b *bench) jobs(ctx context.Context, wan string) error {
	name := "job"
	if wan != sandbox.WANNone {
		name = "wan_job"
	}
	pair, err := b.startJobPair(ctx, name, wan, jobTables)
	if err != nil {
		return err
	}
	defer pair.stop()
	took, err := b.runJobs(ctx, name, pair, jobsOf(b.jobRows))
	if err != nil {
		return err
	}
	b.report.add(figure{name: name + "_duration", quorate: took[0].Seconds(), peer: took[1].Seconds(), target: "<=5", unit: "s",
		peerIs: fmt.Sprintf("%s; all jobs, with %d rows", standbyIs, b.jobRows)})
	pair.peer.stop()
	if err := os.RemoveAll(pair.peerDir); err != nil { // the next steps need the room
		return err
	}
	if wan != sandbox.WANNone {
		return nil
	}
	if err := b.memoryOfJobs(ctx, pair.ours); err != nil {
		return err
	}
	return b.failoverAfterJob(ctx, pair.ours)
}

// allowedBesideStandby describes a peer's figure that has jobFactor and a margin in it.
func allowedBesideStandby(margin time.Duration) string {
	return fmt.Sprintf("%d times %s, plus %v", jobFactor, standbyIs, margin)
}

func (b *bench) reportJob(name string, ours, peer experience) {
	waits := [2]time.Duration{slices.Max(ours.commits), slices.Max(peer.commits)}
	summary := fmt.Sprintf("%s: took %.1f s and %.1f s, a commit waited %.2f s and %.2f s, the lag was %.2f s and %.2f s", name,
		ours.took.Seconds(), peer.took.Seconds(), waits[0].Seconds(), waits[1].Seconds(), ours.lag.Seconds(), peer.lag.Seconds())
	b.progress("%s", summary)
	b.report.note("%s", summary)
	b.report.add(figure{name: name + "_wait", quorate: waits[0].Seconds(), peer: (jobFactor*waits[1] + jobWaitMargin).Seconds(), target: "<=1", unit: "s", peerIs: allowedBesideStandby(jobWaitMargin)})
	b.report.add(figure{name: name + "_lag", quorate: ours.lag.Seconds(), peer: (jobFactor*peer.lag + jobLagMargin).Seconds(), target: "<=1", unit: "s", peerIs: allowedBesideStandby(jobLagMargin)})
}

// memoryOfJobs compares the peaks of the sidecars and of their walsenders at two sizes of an UPDATE.
func (b *bench) memoryOfJobs(ctx context.Context, c *quorateCluster) error {
	var sidecars, senders [2]float64
	for i, rows := range []int{0, b.jobRows / 10, b.jobRows} { // the first round only resets the peaks
		if err := exec1(ctx, c.dsn(), fmt.Sprintf("UPDATE big SET n = n + 1 WHERE id <= %d", rows)); err != nil {
			return err
		}
		if err := c.decoded(ctx); err != nil {
			return err
		}
		sidecar, err := c.largest(ctx, peakField)
		if err != nil {
			return err
		}
		sender, err := c.largestWalsender(ctx)
		if err != nil {
			return err
		}
		if i > 0 {
			sidecars[i-1], senders[i-1] = sidecar, sender
		}
	}
	const peerIs = "the same with a tenth of the rows"
	b.report.add(figure{name: "job_sidecar_memory", quorate: sidecars[1], peer: sidecars[0], target: "<=2", unit: "MiB", peerIs: peerIs})
	b.report.add(figure{name: "job_walsender_memory", quorate: senders[1], peer: senders[0], target: "<=2", unit: "MiB", peerIs: peerIs})
	return nil
}

// largestWalsender returns the highest peak of any region's walsender since the last call.
func (c *quorateCluster) largestWalsender(ctx context.Context) (most float64, err error) {
	for _, dsn := range c.dsns {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return 0, err
		}
		var pid int
		err = conn.QueryRow(ctx, "SELECT active_pid FROM pg_replication_slots").Scan(&pid)
		closeNow(conn)
		if err != nil {
			return 0, err
		}
		peak, err := memoryOf(pid, peakField)
		if err == nil {
			err = resetPeak(pid)
		}
		if err != nil {
			return 0, err
		}
		most = max(most, peak)
	}
	return most, nil
}

// failoverAfterJob kills the leader as soon as an UPDATE of all rows has returned.
func (b *bench) failoverAfterJob(ctx context.Context, c *quorateCluster) error {
	if err := createBeat(ctx, c); err != nil {
		return err
	}
	usual, err := b.kill(ctx, c)
	if err != nil {
		return err
	}
	if err := c.leadFirst(ctx); err != nil {
		return err
	}
	if err := exec1(ctx, c.dsn(), "UPDATE big SET n = n + 1"); err != nil {
		return err
	}
	after, err := b.killNow(ctx, c)
	if err != nil {
		return err
	}
	b.report.add(figure{name: "failover_after_job", quorate: after.Seconds(), peer: (usual + jobLagMargin).Seconds(), target: "<=1", unit: "s",
		peerIs: fmt.Sprintf("a usual failover of the same cluster, plus %v", jobLagMargin)})
	return nil
}
