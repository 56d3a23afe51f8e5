package applications

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// graphile is graphile-worker, a job queue. Its users add jobs by SQL, and each job appends its number to a file.
type graphile struct {
	site
	program string
}

const (
	graphileTask = `module.exports = async ({ n }) => require('node:fs').appendFileSync('done', n + '\n')`
	// waitingJob is in the backup, and is due only after the restore.
	waitingJob = "SELECT graphile_worker.add_job('note', json_build_object('n', 'waiting'), job_key => 'waiting', run_at => 'infinity')"
)

func (g *graphile) install(t *testing.T) {
	var err error
	if g.program, err = filepath.Abs("node_modules/.bin/graphile-worker"); err != nil {
		t.Fatal(err)
	}
	g.run(t, "mkdir", "tasks")
	g.write(t, "tasks/note.js", "%s\n", graphileTask)
	g.write(t, "done", "")
	g.run(t, g.program, "--connection", g.url(), "--schema-only")
	g.start(t)
}

func (g *graphile) start(t *testing.T) {
	g.serve(t, g.program, "--connection", g.url(), "--jobs", "5")
}

func (g *graphile) request(ctx context.Context, n int) error {
	conn, err := pgx.Connect(ctx, g.url())
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, "SELECT graphile_worker.add_job('note', json_build_object('n', $1::int))", n)
	return err
}

func (g *graphile) shown(context.Context) ([]string, error) {
	text, err := os.ReadFile(g.file("done"))
	return strings.Fields(strings.ReplaceAll(string(text), "waiting", "")), err
}

func (g *graphile) backUp(t *testing.T) {
	g.psql(t, "-c", waitingJob)
	g.site.backUp(t)
}

// restore also runs the job that was waiting, because the jobs that are done have left nothing in the database.
func (g *graphile) restore(t *testing.T) {
	g.site.restore(t)
	g.psql(t, "-c", "SELECT graphile_worker.reschedule_jobs(array_agg(id), run_at => now()) FROM graphile_worker.jobs WHERE key = 'waiting'")
	g.run(t, g.program, "--connection", g.url(), "--once")
	if text, err := os.ReadFile(g.file("done")); err != nil || strings.Count(string(text), "waiting") != 1 {
		t.Errorf("the job in the backup has not run once: %v", err)
	}
}
