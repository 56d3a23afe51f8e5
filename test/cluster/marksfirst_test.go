package cluster

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestMarksPrecedeLargeCommits stores sequence values where replay cannot find them. Any prefix of the log can be all that
// survives the leader, so each commit must follow a mark that covers its values.
func TestMarksPrecedeLargeCommits(t *testing.T) {
	t.Parallel()
	first := Start(t, Options{Regions: 3, SteadyLeader: true})
	leader, random := first.Leader(), rand.New(rand.NewPCG(1, 0))
	for n, c := range []*Cluster{first, first.InFurther("billing")} {
		numbers := fmt.Sprint("numbers", n)
		c.Exec(leader, "CREATE SEQUENCE "+numbers, "CREATE TABLE invoices (number text PRIMARY KEY)")
		from, client := c.Region(leader).Chosen, c.Connect(leader)
		drawn := map[uint64]int64{} // the last value of each transaction
		for range 10 {
			// In the second form, a small transaction commits while a large one has drawn values.
			insert := fmt.Sprintf("INSERT INTO invoices SELECT 'no. ' || nextval('%s') FROM generate_series(1, %%d)", numbers)
			statements, loader := []string{"BEGIN", fmt.Sprintf(insert, 300+random.IntN(5000))}, c.Connect(leader)
			if random.IntN(2) == 0 {
				must(t, loader, "BEGIN", fmt.Sprintf(insert, 5000+random.IntN(5000)))
				statements[1] = fmt.Sprintf(insert, 1)
			}
			must(t, client, statements...)
			var id uint64
			var last int64
			if err := client.QueryRow(t.Context(), "SELECT pg_current_xact_id()::text::bigint, lastval()").Scan(&id, &last); err != nil {
				t.Fatal(err)
			}
			drawn[id] = last
			must(t, client, "COMMIT")
			loader.Close(t.Context())
		}
		var mark int64
		for _, e := range c.slots(leader, from) {
			if e.Kind == "marks" {
				_, _ = fmt.Sscanf(e.Detail, "public."+numbers+"=%d", &mark) // a mark of another sequence leaves it
			} else if last, ours := drawn[e.Xid]; ours && (e.Kind == "transaction" || e.Kind == "commit") {
				if delete(drawn, e.Xid); last > mark {
					t.Errorf("slot %d has the value %d of %s, and the last mark before it is %d", e.Slot, last, numbers, mark)
				}
			}
		}
		if len(drawn) > 0 {
			t.Errorf("the log lacks the transactions %v", drawn)
		}
	}
}
