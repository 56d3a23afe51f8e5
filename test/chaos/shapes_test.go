package chaos

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// shapes changes rows that are hard to replay or to restore: keys that change,
// secondary keys that move from row to row, values stored out of line that an update
// does not touch, duplicate rows without a key, rows that move to another partition,
// parents whose deletion takes long. It remembers nothing: all regions must hold the
// same rows, and no child without its parent.
type shapes struct{ run *run }

func newShapes(r *run) *shapes { return &shapes{r} }

func (w *shapes) schema() []string {
	return []string{
		`CREATE TABLE item (id int PRIMARY KEY, code int UNIQUE, body text, n int NOT NULL DEFAULT 0)`,
		`ALTER TABLE item ALTER body SET STORAGE EXTERNAL`,
		`CREATE TABLE twin (a int, b text)`,
		`ALTER TABLE twin REPLICA IDENTITY FULL`,
		`CREATE TABLE placed (id int, place int, n int NOT NULL DEFAULT 0, PRIMARY KEY (id, place)) PARTITION BY LIST (place)`,
		`CREATE TABLE placed_0 PARTITION OF placed FOR VALUES IN (0)`,
		`CREATE TABLE placed_1 PARTITION OF placed FOR VALUES IN (1)`,
		`CREATE TABLE parent (id int PRIMARY KEY)`,
		`CREATE TABLE child (id bigint PRIMARY KEY, parent int NOT NULL REFERENCES parent)`,
	}
}

func (w *shapes) reset() []string { return nil }
func (w *shapes) clients() int    { return 3 }

const shapesRows = 30

func (w *shapes) step(ctx context.Context, c *client) {
	c.collides = true
	w.run.count("transactions of all shapes", 1)
	kinds := 11
	if c.rng.IntN(20) == 0 {
		kinds = 14 // with those after which a region can only be replaced
	}
	c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		for range 1 + c.rng.IntN(3) {
			id, other := c.rng.IntN(shapesRows), c.rng.IntN(shapesRows)
			var sql string
			switch c.rng.IntN(kinds) {
			case 0, 1:
				sql = fmt.Sprintf(`INSERT INTO item VALUES (%d, %d, (SELECT string_agg(md5(n::text), '') FROM generate_series(1, %d) n)) ON CONFLICT DO NOTHING`, id, other, 1+c.rng.IntN(2)*200)
			case 2, 3:
				sql = fmt.Sprintf(`UPDATE item SET n = n + 1 WHERE id = %d`, id)
			case 4:
				sql = fmt.Sprintf(`UPDATE item SET id = %d WHERE id = %d AND NOT EXISTS (SELECT FROM item WHERE id = %d)`, other, id, other)
			case 5:
				sql = fmt.Sprintf(`DELETE FROM item WHERE id = %d`, id)
			case 6: // the code goes from one to the other
				sql = fmt.Sprintf(`UPDATE item SET code = NULL WHERE code = %d; UPDATE item SET code = %d WHERE id = %d`, id, id, other)
			case 7:
				sql = fmt.Sprintf(`INSERT INTO placed VALUES (%d, %d) ON CONFLICT (id, place) DO UPDATE SET n = placed.n + 1`, id, id%2)
			case 8:
				sql = fmt.Sprintf(`UPDATE placed SET place = 1 - place WHERE id = %d AND NOT EXISTS (SELECT FROM placed o WHERE o.id = %d AND o.place <> placed.place)`, id, id)
			case 9:
				sql = fmt.Sprintf(`SAVEPOINT s; DELETE FROM item; UPDATE placed SET n = 0; ROLLBACK TO s; INSERT INTO parent VALUES (%d) ON CONFLICT DO NOTHING; INSERT INTO child VALUES (%d, %d)`, id, w.run.values.Add(1), id)
			case 10:
				// Leadership may come and go before this one ends.
				if _, err := conn.Exec(ctx, fmt.Sprintf(`DELETE FROM child WHERE parent = %d; DELETE FROM parent WHERE id = %d`, id, id)); err != nil {
					return err
				}
				for until := time.Now().Add(time.Duration(c.rng.IntN(int(patience * 3 / 4)))); time.Now().Before(until) && !w.run.locking.Load() && ctx.Err() == nil; {
					sleep(ctx, 10*time.Millisecond)
				}
				sql = `SELECT`
			case 11:
				sql = fmt.Sprintf(`INSERT INTO twin VALUES (%d, 'one'), (%d, 'one')`, id, id)
			case 12:
				sql = fmt.Sprintf(`UPDATE twin SET b = b || 'x' WHERE ctid IN (SELECT ctid FROM twin WHERE a = %d LIMIT 1)`, id)
			case 13:
				sql = fmt.Sprintf(`DELETE FROM twin WHERE a = %d`, id)
			}
			if _, err := conn.Exec(ctx, sql); err != nil {
				return err
			}
		}
		return nil
	})
}

func (w *shapes) open(region string) any { return region }
func (w *shapes) close(any)              {}

func (w *shapes) read(ctx context.Context, conn *pgx.Conn, region any) error {
	var orphans int
	if err := conn.QueryRow(ctx, `SELECT count(*) FROM child WHERE NOT EXISTS (SELECT FROM parent p WHERE p.id = child.parent)`).Scan(&orphans); err != nil {
		return err
	}
	if orphans > 0 {
		w.run.violate("%s shows %d children without a parent", region, orphans)
	}
	return nil
}

func (w *shapes) check(context.Context, *run, *pgx.Conn) error { return nil }
