package pools

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"

	"github.com/jackc/pgx/v5"
)

// endedPercentMax limits the sessions that end needlessly, of those that meet a failover.
const endedPercentMax = 2

// tally is one row of the table.
type tally struct {
	successes                           int
	missing, doubled, torn, wrongTenant int // These count writes.

	failovers int // failovers counts the times that a busy, warm session has met a failover.
	survived  int // survived counts the errors 40001 that have left their sessions open.
	lost      int // lost counts the sessions that have ended with their transactions, as safe asks.
	ended     int // ended counts the other sessions in use that the gateway has ended.
	dropped   int // dropped counts the sessions in use that the client has closed.

	spares, sparesEnded int // These are failovers and ended for the spare sessions of pools.
}

// addRows compares a client's rows with what it was told.
func (sum *tally) addRows(c *client, rows []row) {
	parts := map[string]int{statements: 1, transactions: 2}[c.style]
	copies := map[int][2]int{}
	for _, r := range rows {
		counts := copies[r.N]
		counts[r.Part-1]++
		copies[r.N] = counts
		if r.Tenant != c.tenant(r.N) {
			sum.wrongTenant++
		}
	}
	for _, counts := range copies {
		if slices.Max(counts[:parts]) > 1 {
			sum.doubled++
		}
		if slices.Min(counts[:parts]) == 0 {
			sum.torn++
		}
	}
	sum.successes += len(c.succeeded)
	for _, n := range c.succeeded {
		if _, committed := copies[n]; !committed {
			sum.missing++
		}
	}
}

func (sum *tally) addSessions(c *client) {
	sum.failovers += c.failovers
	sum.spares += c.spares
	for _, s := range c.tap.seen() {
		sum.survived += s.survived
		switch {
		case s.closedBy == theClient && s.used:
			sum.dropped++
		case s.closedBy != theGateway:
		case c.mode == safe && s.lostTransaction():
			sum.lost++
		case s.used:
			sum.ended++
		default:
			sum.sparesEnded++
		}
	}
}

const heading = "client\tsuccesses\tnot committed\tdoubled\ttorn\twrong tenant\tfailovers\t40001, went on\tlost, ended\tended otherwise\t" +
	"closed by client\tspares ended"

func (sum tally) String() string {
	return fmt.Sprintf("%d\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%d of %d", sum.successes, sum.missing, sum.doubled, sum.torn, sum.wrongTenant,
		sum.failovers, sum.survived, sum.lost, sum.ended, sum.dropped, sum.sparesEnded, sum.spares)
}

type row struct {
	N, Part int
	Tenant  string
}

// judge prints the table, and fails the test unless it meets the targets. The clients have stopped.
func judge(t *testing.T, conn *pgx.Conn, clients []*client) {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, heading)
	totals := map[string]*tally{safe: {}, always: {}}
	for _, c := range clients {
		result, _ := conn.Query(t.Context(), "SELECT n, part, tenant FROM written WHERE client = $1", c.name())
		rows, err := pgx.CollectRows(result, pgx.RowToStructByPos[row])
		if err != nil {
			t.Fatal(err)
		}
		var own tally
		for _, sum := range []*tally{&own, totals[c.mode]} {
			sum.addRows(c, rows)
			sum.addSessions(c)
		}
		fmt.Fprintf(table, "%s\t%s\n", c.name(), own)
	}
	for _, mode := range []string{safe, always} {
		fmt.Fprintf(table, "all/%s\t%s\n", mode, totals[mode])
		totals[mode].check(t, mode)
	}
	table.Flush()
	t.Logf("with %d different statements in each long-lived session:\n%s", *warmUp, &text)

	endings, errors := map[string]int{}, map[string]int{}
	for _, c := range clients {
		for _, s := range c.tap.seen() {
			if s.closedBy == theGateway {
				endings[c.name()+": "+s.reason()]++
			}
		}
		for answer, count := range c.errors {
			errors[c.name()+": "+answer] = count
		}
	}
	t.Logf("why the gateway has ended sessions:\n%s", listed(endings))
	t.Logf("what the programs were told:\n%s", listed(errors))
}

func (sum tally) check(t *testing.T, mode string) {
	if sum.missing+sum.doubled+sum.torn+sum.wrongTenant > 0 {
		t.Errorf("%s: %d successes are not committed, %d writes are doubled, %d are there in part, and %d rows have a wrong tenant",
			mode, sum.missing, sum.doubled, sum.torn, sum.wrongTenant)
	}
	if 100*sum.ended > endedPercentMax*sum.failovers {
		t.Errorf("%s: %d of %d busy sessions have ended needlessly, want at most %d %%", mode, sum.ended, sum.failovers, endedPercentMax)
	}
	if 100*sum.sparesEnded > endedPercentMax*sum.spares {
		t.Errorf("%s: %d of %d spare sessions have ended, want at most %d %%", mode, sum.sparesEnded, sum.spares, endedPercentMax)
	}
	if mode == safe && sum.survived > 0 {
		t.Errorf("safe: %d sessions went on after they had lost a transaction", sum.survived)
	}
	if sum.lost+sum.survived == 0 {
		t.Errorf("%s: no transaction was lost with a leader, so the run has shown little", mode)
	}
}

func listed(counts map[string]int) string {
	var text strings.Builder
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(&text, "%4d  %s\n", counts[what], what)
	}
	return text.String()
}
