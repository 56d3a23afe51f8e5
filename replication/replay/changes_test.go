package replay

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// A large row is sent by itself, and must keep its place among the small ones that wait in runs.
func TestLargeRowsAmongSmallOnes(t *testing.T) {
	const seed = 1
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	p := newPair(t)
	tables := []string{"keyed", "twice", "keyless"}
	p.both(`CREATE TABLE keyed (id int PRIMARY KEY, n int, v text)`, `CREATE TABLE twice (LIKE keyed INCLUDING ALL, UNIQUE (n, id))`,
		`CREATE TABLE keyless (LIKE keyed)`, `ALTER TABLE keyless REPLICA IDENTITY FULL`)
	s := p.connect()
	values := []string{"NULL", "'small'", "'little'", fmt.Sprintf(`repeat('\''x', %d)`, runBytesMax/3+1)}
	for range 4 {
		for n := range 30 {
			table, id, v := tables[r.IntN(len(tables))], r.IntN(3), values[r.IntN(len(values))]
			insert := fmt.Sprintf("INSERT INTO %s VALUES (%d, %d, %s) ON CONFLICT DO NOTHING", table, id, n, v)
			p.do([]string{insert, insert,
				fmt.Sprintf("UPDATE %s SET v = %s WHERE id = %d", table, v, id),
				fmt.Sprintf("UPDATE %s SET n = n + 1 WHERE id = %d", table, id),
				fmt.Sprintf("DELETE FROM %s WHERE id = %d", table, id),
			}[r.IntN(5)])
		}
		p.apply(s, p.transactions())
		p.same(tables...)
		if s.fallbacks.rowByRow {
			t.Fatal("the batch was applied only at a second attempt")
		}
	}
}
