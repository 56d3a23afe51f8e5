package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

const (
	// groups is how many groups of ten commands a counted migration has. The groups come in pairs.
	groups = 4
	// tablesTogether is how many of the other tables one transaction creates. It holds locks on each.
	tablesTogether = 100
)

// allStatements is a count that is reported only for a migration, whose servers also track the statements within functions.
const allStatements = "statements"

// mixedCommands returns commands of the kinds that a tool for migrations sends, in its proportions.
func mixedCommands(schema string) (commands []string) {
	for n := range groups {
		table := fmt.Sprintf("%s.orders_%d", schema, n)
		pairs := fmt.Sprintf("CREATE TABLE %s.pairs_%d (one integer NOT NULL, other integer NOT NULL)", schema, n/2)
		if n%2 == 1 {
			pairs = fmt.Sprintf("ALTER TABLE %s.pairs_%d ADD PRIMARY KEY (one, other)", schema, n/2)
		}
		commands = append(commands,
			"CREATE TABLE "+table+" (id serial PRIMARY KEY, customer varchar(60) NOT NULL, note text, placed timestamptz DEFAULT now())",
			"ALTER TABLE "+table+" ADD COLUMN replaces integer",
			fmt.Sprintf("CREATE INDEX orders_%d_replaces ON %s (replaces)", n, table),
			fmt.Sprintf("ALTER TABLE %s ADD CONSTRAINT replaces_an_order FOREIGN KEY (replaces) REFERENCES %s.orders_%d (id)", table, schema, n/2),
			pairs,
			"COMMENT ON TABLE "+table+" IS 'what customers have ordered'",
			"GRANT SELECT, UPDATE ON "+table+" TO service",
			fmt.Sprintf("CREATE VIEW %s_first AS SELECT id, customer FROM %[1]s WHERE replaces IS NULL", table),
			fmt.Sprintf("CREATE FUNCTION %s_note(wanted integer) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN (SELECT note FROM %[1]s WHERE id = wanted); END $$", table),
			"ALTER TABLE "+table+" OWNER TO service")
	}
	return commands
}

// countMigrations reports the work for one command of an ordinary role's migration: in an empty database and beside
// other tables, with a transaction for each command and with one for all.
func (c *cluster) countMigrations(ctx context.Context, report *report, otherTables int, verbose bool) error {
	if err := c.send(ctx, "CREATE ROLE service; CREATE ROLE migrator IN ROLE service; CREATE SCHEMA others"); err != nil {
		return err
	}
	for _, place := range []string{"empty", "full"} {
		if place == "full" {
			if err := c.createTables(ctx, otherTables); err != nil {
				return err
			}
		}
		// A new schema makes every session plan again. The first migration does that, and is not counted.
		ways := []string{"warm", "single", "together"}
		for _, way := range ways {
			if err := c.send(ctx, fmt.Sprintf("CREATE SCHEMA %[1]s AUTHORIZATION migrator; GRANT ALL ON SCHEMA %[1]s TO service", place+"_"+way)); err != nil {
				return err
			}
		}
		for _, way := range ways {
			sides, err := c.migrate(ctx, mixedCommands(place+"_"+way), way == "together")
			if err != nil {
				return err
			}
			if way == "warm" {
				continue
			}
			for i, side := range []string{"leader", "follower"} {
				figure, counts := fmt.Sprintf("%s_%s_%s_", place, way, side), sides[i].counts
				report.add(figure+allStatements, counts[allStatements], fmt.Sprintf("processor time %.1f ms: sidecar %.1f, server %.1f",
					1000*(counts[sidecarTime]+counts[serverTime]), 1000*counts[sidecarTime], 1000*counts[serverTime]))
				report.add(figure+"pages", sides[i].pagesOfCommands(), "")
				if verbose {
					report.list(sides[i].pages, 10)
				}
			}
		}
	}
	return c.keptLeader(ctx)
}

// pagesOfCommands returns the pages that the schema changes have used, with their event triggers. The sidecar's periodic
// scans are left out, because the speed of the machine decides how many of them fall to one command.
func (w work) pagesOfCommands() (sum float64) {
	for text, pages := range w.pages {
		if verb, _, _ := strings.Cut(text, " "); slices.Contains([]string{"CREATE", "ALTER", "COMMENT", "GRANT"}, verb) {
			sum += pages
		}
	}
	return sum
}

// migrate returns the work of the leader and of the average follower for one of some commands.
func (c *cluster) migrate(ctx context.Context, commands []string, together bool) (sides [2]work, err error) {
	each := 1 / float64(len(commands))
	if together {
		commands = append(append([]string{"BEGIN"}, commands...), "COMMIT")
	}
	for _, r := range c.regions {
		// Each schema change takes an entry, and the server drops counts when they are all taken.
		if _, err := r.observer.Exec(ctx, "SELECT pg_stat_statements_reset()"); err != nil {
			return sides, err
		}
	}
	sides, err = c.during(ctx, func() error {
		return c.send(ctx, append(append([]string{"SET ROLE migrator"}, commands...), "RESET ROLE")...)
	})
	return [2]work{sides[0].times(each), sides[1].times(each)}, err
}

func (c *cluster) createTables(ctx context.Context, n int) error {
	var transactions []string
	for first := 1; first <= n; first += tablesTogether {
		transactions = append(transactions, fmt.Sprintf(`DO $$ BEGIN FOR n IN %d..%d LOOP
			EXECUTE format('CREATE TABLE others.t%%s (id serial PRIMARY KEY, n integer)', n); END LOOP; END $$`, first, min(first+tablesTogether-1, n)))
	}
	return c.send(ctx, transactions...)
}

// send runs statements through the gateway, and returns when all regions have replayed them.
func (c *cluster) send(ctx context.Context, statements ...string) error {
	for _, statement := range append(statements, insertRow) {
		if _, err := c.client.Exec(ctx, statement); err != nil {
			return fmt.Errorf("%s: %w", statement, err)
		}
	}
	return c.awaitReplay(ctx)
}
