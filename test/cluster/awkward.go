package cluster

import (
	"context"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"quorate/test/awkward"
)

// LoadAwkward adds the awkward database through a superuser's URL that reaches the leader. From then on
// the test fails if a region runs code of that database's tenant as a superuser.
func (c *Cluster) LoadAwkward(dsn string, tables int) {
	c.t.Helper()
	conn, err := pgx.Connect(c.t.Context(), dsn)
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close(context.Background())
	awkward.WatchLogs(c.t, filepath.Join(c.Dir, "*", "postgres", "postgres.log"))
	awkward.Load(c.t, conn, tables)
}
