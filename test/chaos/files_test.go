package chaos

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// files stores values of up to 2 MiB that do not compress, so that a narrow link has a backlog.
type files struct {
	mu    sync.Mutex
	known map[int64]outcome
}

func newFiles() *files { return &files{known: map[int64]outcome{}} }

func (*files) schema() []string {
	return []string{`CREATE TABLE files (id bigint PRIMARY KEY, body bytea NOT NULL, digest bytea NOT NULL)`}
}

func (*files) clients() int        { return 1 }
func (*files) gatewayClients() int { return 1 }

func (w *files) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.known)
	return []string{`TRUNCATE files`}
}

func (w *files) step(ctx context.Context, c *client) {
	id, body := c.run.values.Add(1), make([]byte, 64<<10<<c.rng.IntN(6))
	rand.Read(body)
	digest := sha256.Sum256(body)
	result := c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `INSERT INTO files VALUES ($1, $2, $3)`, id, body, digest[:])
		return err
	})
	w.mu.Lock()
	w.known[id] = result
	w.mu.Unlock()
	c.rest(ctx, 6*time.Second)
}

func (w *files) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	var damaged int
	if err := conn.QueryRow(ctx, `SELECT count(*) FROM files WHERE sha256(body) <> digest`).Scan(&damaged); err != nil {
		return err
	}
	if damaged > 0 {
		r.violate("%d files are not what their clients have sent", damaged)
	}
	return checkIDs(ctx, r, conn, "file", `SELECT id FROM files`, &w.mu, w.known)
}
