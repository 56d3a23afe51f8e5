package chaos

import (
	"context"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"
)

const (
	accounts       = 24
	openingBalance = 1000
)

// bank moves money between accounts, and records each transfer in the same transaction.
type bank struct {
	run *run

	mu        sync.Mutex
	transfers map[int64]outcome
}

func newBank(r *run) *bank { return &bank{run: r, transfers: map[int64]outcome{}} }

func (b *bank) schema() []string {
	return []string{
		`CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL)`,
		`CREATE TABLE transfer (id bigint PRIMARY KEY, source int NOT NULL REFERENCES account, target int NOT NULL REFERENCES account, amount bigint NOT NULL)`,
		fmt.Sprintf(`INSERT INTO account SELECT n, %d FROM generate_series(1, %d) n`, openingBalance, accounts),
	}
}

func (b *bank) reset() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.transfers = map[int64]outcome{}
	return []string{`TRUNCATE transfer`, fmt.Sprintf(`UPDATE account SET balance = %d`, openingBalance)}
}

func (b *bank) clients() int { return 3 }

func (b *bank) step(ctx context.Context, c *client) {
	source := 1 + c.rng.IntN(accounts)
	target := 1 + (source+c.rng.IntN(accounts-1))%accounts
	amount := 1 + c.rng.IntN(50)
	id := b.run.values.Add(1)
	rollBack := c.rng.IntN(10) == 0
	b.remember(id, unknown)
	result := c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		// In the order of their keys, or transfers would lock each other out.
		moves := []struct{ account, change int }{{source, -amount}, {target, amount}}
		if target < source {
			moves[0], moves[1] = moves[1], moves[0]
		}
		for _, m := range moves {
			if _, err := conn.Exec(ctx, `UPDATE account SET balance = balance + $2 WHERE id = $1`, m.account, m.change); err != nil {
				return err
			}
		}
		if _, err := conn.Exec(ctx, `INSERT INTO transfer VALUES ($1, $2, $3, $4)`, id, source, target, amount); err != nil {
			return err
		}
		if rollBack {
			return errRollBack
		}
		return nil
	})
	b.remember(id, result)
	b.run.survivors.wrote(c, id)
}

func (b *bank) remember(id int64, o outcome) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.transfers[id] = o
}

func (b *bank) open(region string) any { return region }
func (b *bank) close(any)              {}

func (b *bank) read(ctx context.Context, conn *pgx.Conn, region any) error {
	var total, wrong int64
	err := conn.QueryRow(ctx, `WITH moved AS (
			SELECT account, sum(change) AS change FROM (
				SELECT source AS account, -amount AS change FROM transfer UNION ALL SELECT target, amount FROM transfer) m GROUP BY account)
		SELECT sum(a.balance), count(*) FILTER (WHERE a.balance <> $1 + coalesce(m.change, 0)) FROM account a LEFT JOIN moved m ON m.account = a.id`,
		openingBalance).Scan(&total, &wrong)
	if err != nil {
		return err
	}
	if total != accounts*openingBalance || wrong != 0 {
		b.run.violate("bank: in %s the total is %d instead of %d, and %d accounts do not agree with their transfers", region, total, accounts*openingBalance, wrong)
	}
	return nil
}

func (b *bank) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	return checkIDs(ctx, r, conn, "transfer", `SELECT id FROM transfer`, &b.mu, b.transfers)
}

// checkIDs compares the ids that a query returns with the recorded ones, which mu
// guards.
func checkIDs(ctx context.Context, r *run, conn *pgx.Conn, what, sql string, mu *sync.Mutex, known map[int64]outcome) error {
	rows, err := conn.Query(ctx, sql)
	if err != nil {
		return err
	}
	present, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	if err != nil {
		return err
	}
	mu.Lock()
	defer mu.Unlock()
	checkPresence(r, what, known, present)
	return nil
}

// checkPresence compares the existing ids with the recorded outcomes.
func checkPresence(r *run, what string, known map[int64]outcome, present []int64) {
	there := make(map[int64]int, len(present))
	for _, id := range present {
		there[id]++
		if there[id] == 2 {
			r.violate("%s %d is there twice", what, id)
		}
		if o, ok := known[id]; !ok {
			r.violate("%s %d is there, but no client wrote it in this round", what, id)
		} else if o == aborted {
			r.violate("%s %d is there, and its transaction was aborted", what, id)
		}
	}
	for id, o := range known {
		r.survivors.check(r, what, id, there[id] > 0)
		switch {
		case o == acknowledged && there[id] == 0:
			r.fail("%s %d was acknowledged and is lost", what, id)
		case o == acknowledged:
			r.count("checked", 1)
		case o == unknown && there[id] > 0:
			r.count("unknown and there", 1)
		case o == unknown:
			r.count("unknown and absent", 1)
		default:
			r.count("aborted", 1)
		}
	}
}
