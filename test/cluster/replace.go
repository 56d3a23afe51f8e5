package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
)

// ReplaceServer stops the server of a region, and gives the region the data directory of a new
// one, which fill prepares and starts.
func (c *Cluster) ReplaceServer(ctx context.Context, region, bin string, fill func(server *postgres.Server, old string) error) {
	c.t.Helper()
	c.Do("stop the server of "+region, func(ctx context.Context) error { return c.StopPostgres(ctx, region, syscall.SIGINT) })
	conn, err := pgx.ParseConfig(c.DSN(region))
	if err != nil {
		c.t.Fatal(err)
	}
	data := c.Region(region).DataDirs["postgres"]
	if err := os.Rename(data, data+".old"); err != nil {
		c.t.Fatal(err)
	}
	// Where the sandbox looks for its own: it stops this one too.
	server := &postgres.Server{BinDir: bin, Dir: filepath.Dir(data), Port: int(conn.Port), Spawn: func(cmd *exec.Cmd) error {
		// Ended with this test's thread, so that nothing stays behind where the test is killed.
		runtime.LockOSThread()
		cmd.SysProcAttr.Pdeathsig = syscall.SIGQUIT
		return cmd.Start()
	}}
	if err = server.Init(ctx); err == nil {
		err = fill(server, data+".old")
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// StartEmpty returns what starts a new server with an empty database.
func StartEmpty(ctx context.Context) func(*postgres.Server, string) error {
	return func(server *postgres.Server, _ string) error {
		if _, err := server.Start(ctx); err != nil {
			return err
		}
		// The password is that of the sandbox, with another salt.
		return server.Run(ctx, "psql", "-X", "-v", "ON_ERROR_STOP=1", "-d", server.DSN("postgres"), "-c", "ALTER ROLE postgres PASSWORD 'postgres'", "-c", "CREATE DATABASE app")
	}
}
