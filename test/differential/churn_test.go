package differential

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

const churnTable = "CREATE TABLE churn (id {int|bigint|numeric} PRIMARY KEY, u int, n int, big text); ALTER TABLE churn ALTER big SET STORAGE EXTERNAL; " +
	"{|ALTER TABLE churn ADD UNIQUE (u)|ALTER TABLE churn ADD UNIQUE (u) DEFERRABLE|CREATE UNIQUE INDEX ON churn (abs(u))|CREATE UNIQUE INDEX ON churn (u) WHERE n > 0|" +
	"CREATE UNIQUE INDEX ON churn (public.gated(u))|ALTER TABLE churn ADD twice int GENERATED ALWAYS AS (2 * u) STORED UNIQUE|ALTER TABLE churn ADD EXCLUDE (u WITH =)}; " +
	"{||ALTER TABLE churn REPLICA IDENTITY FULL}; " +
	"{||CREATE TRIGGER noted AFTER INSERT OR UPDATE OR DELETE ON churn FOR EACH ROW EXECUTE FUNCTION public.noted(); ALTER TABLE churn ENABLE {ALWAYS|REPLICA} TRIGGER noted}"

// churnChanges are formats for two keys and a unique value.
var churnChanges = []string{
	"INSERT INTO churn (id, u, n, big) VALUES (%[1]d{|.0}, %[3]d, {0|1}, {NULL|'small'|repeat('%[2]d', 2500)})",
	"INSERT INTO churn (id, u, n) VALUES (%[1]d, %[3]d, 1) ON CONFLICT (id) DO UPDATE SET n = churn.n + 1",
	"DELETE FROM churn WHERE id = %[1]d",
	"UPDATE churn SET {n = 1 - n|u = %[3]d|u = %[3]d|big = repeat('%[2]d', 2500)|big = NULL} WHERE id = %[1]d",
	"UPDATE churn SET {n = n + 1|n = 0|u = %[3]d|id = %[2]d} WHERE id = %[1]d",
	"UPDATE churn SET u = u + 100 WHERE id = %[1]d; UPDATE churn SET u = (SELECT u - 100 FROM churn WHERE id = %[1]d) WHERE id = %[2]d; UPDATE churn SET u = %[3]d WHERE id = %[1]d",
}

// churn draws inserts, updates and deletes of one table by turns, so many in each transaction that replay merges them.
// Keys and unique values are so few that they change hands all the time.
func churn(r *rand.Rand) func(*player) {
	create := fill(r, churnTable)
	transactions := make([]string, 2)
	for i := range transactions {
		var block strings.Builder
		for range 100 {
			change := fill(r, fmt.Sprintf(one(r, churnChanges), r.IntN(16), r.IntN(16), r.IntN(20)))
			fmt.Fprintf(&block, "BEGIN %s; EXCEPTION WHEN integrity_constraint_violation THEN END; ", change)
		}
		transactions[i] = "DO $$ BEGIN " + block.String() + "END $$"
	}
	return func(p *player) {
		p.commitAll()
		if p.migrator().run(create) != nil {
			return
		}
		for _, sql := range transactions {
			if err := p.migrator().run(sql); err != nil {
				p.failure = fmt.Errorf("the leader has refused the changes of table churn: %w", err)
			}
		}
	}
}
