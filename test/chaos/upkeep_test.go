package chaos

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// upkeep is a job that voids images. Its tables are in a schema that the subscriber does not follow, and
// all show the hour that upkeep_hour has. A moment covers that table, and so the others too.
type upkeep struct{}

func (upkeep) schema() []string {
	return []string{`CREATE TABLE upkeep_hour (id int PRIMARY KEY, hour int NOT NULL)`, `INSERT INTO upkeep_hour VALUES (1, 0)`}
}

// unpublished returns the statements that make the tables which the subscriber must not have.
func (upkeep) unpublished() []string {
	return []string{`CREATE SCHEMA upkeep`,
		`CREATE TABLE upkeep.events (hour int) PARTITION BY LIST (hour)`, `CREATE TABLE upkeep.events_0 PARTITION OF upkeep.events FOR VALUES IN (0)`,
		`INSERT INTO upkeep.events VALUES (0)`, `CREATE TABLE upkeep.queue AS SELECT 0 AS hour`, `CREATE MATERIALIZED VIEW upkeep.hours AS TABLE upkeep.events`}
}

func (upkeep) clients() int    { return 1 }
func (upkeep) reset() []string { return nil }

func (upkeep) step(ctx context.Context, c *client) {
	result := c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		var hour int
		if err := conn.QueryRow(ctx, `UPDATE upkeep_hour SET hour = hour + 1 RETURNING hour`).Scan(&hour); err != nil {
			return err
		}
		_, err := conn.Exec(ctx, fmt.Sprintf(`DROP TABLE upkeep.events_%d; CREATE TABLE upkeep.events_%[2]d PARTITION OF upkeep.events FOR VALUES IN (%[2]d);
			INSERT INTO upkeep.events VALUES (%[2]d); TRUNCATE upkeep.queue; INSERT INTO upkeep.queue VALUES (%[2]d); REFRESH MATERIALIZED VIEW upkeep.hours`, hour-1, hour))
		return err
	})
	if result == acknowledged {
		c.run.count("upkeep jobs", 1)
	}
	sleep(ctx, 500*time.Millisecond)
}

func (upkeep) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	var hour, others string
	err := conn.QueryRow(ctx, `SELECT hour::text, concat_ws(' ', (SELECT string_agg(hour::text, ',') FROM upkeep.events),
		(SELECT string_agg(hour::text, ',') FROM upkeep.queue), (SELECT string_agg(hour::text, ',') FROM upkeep.hours)) FROM public.upkeep_hour`).Scan(&hour, &others)
	if err == nil && others != hour+" "+hour+" "+hour {
		r.violate("after the upkeep of hour %s, its three tables have the hours %s", hour, others)
	}
	return err
}
