package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// Differences returns nil when every region has applied everything that the leader has
// committed and holds the same content: rows as text, the schema with owners and grants
// as pg_dump writes it, and roles. It waits for the regions up to the given time. No
// client may write meanwhile. A region that could not apply an entry counts as
// different, even if it has taken an image since.
func (c *Cluster) Differences(ctx context.Context, within time.Duration) error {
	leader := c.Leader()
	// Main's leader is read only once, and may be a follower in the other shards.
	shards, err := c.shardsApart(ctx, leader)
	if err != nil {
		return err
	}
	for _, shard := range shards {
		c.awaitApplied(leader, shard.Name)
	}
	marker := fmt.Sprint(time.Now().UnixNano())
	conn, err := pgx.Connect(ctx, c.DSN(leader))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	for _, sql := range []string{"CREATE SCHEMA IF NOT EXISTS marker", "CREATE TABLE IF NOT EXISTS marker.marker (n bigint PRIMARY KEY)", "INSERT INTO marker.marker VALUES (" + marker + ")"} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("the leader: %s: %w", sql, err)
		}
	}
	want, err := stateOf(ctx, c.DSN(leader))
	if err != nil {
		return fmt.Errorf("%s: %w", leader, err)
	}
	end := time.Now().Add(within)
	for _, region := range c.Names {
		if region == leader {
			continue
		}
		if err := c.awaitMarker(ctx, region, marker, end); err != nil {
			return err
		}
		// Roles reach the other regions a moment later than commits.
		for {
			got, err := stateOf(ctx, c.DSN(region))
			if err == nil {
				err = compareStates(want, got)
			}
			if err == nil {
				break
			}
			if time.Now().After(end) {
				return fmt.Errorf("region %s: %w", region, err)
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
	return c.newStops(ctx)
}

func compareStates(want, got map[string]string) error {
	var all []error
	for what := range got {
		if _, ok := want[what]; !ok {
			all = append(all, fmt.Errorf("it has %s, the leader has not", what))
		}
	}
	for what, text := range want {
		if got[what] != text {
			all = append(all, fmt.Errorf("it differs in %s: %s", what, firstDifference(text, got[what])))
		}
	}
	return errors.Join(all...)
}

// newStops returns an error if a region could not apply an entry since the last call.
func (c *Cluster) newStops(ctx context.Context) error {
	list := func(format string) ([]byte, error) {
		return exec.CommandContext(ctx, filepath.Join(Binaries(c.t), "paxosctl"), "replay", "list", "-o", format, "--dir", c.Dir).Output()
	}
	out, err := list("json")
	var stops []json.RawMessage
	if err == nil {
		err = json.Unmarshal(out, &stops)
	}
	if err != nil {
		return fmt.Errorf("paxosctl replay list: %w", err)
	}
	seen := c.stopsSeen
	c.stopsSeen = len(stops)
	if len(stops) <= seen {
		return nil
	}
	table, err := list("table")
	if err != nil {
		return fmt.Errorf("paxosctl replay list: %w", err)
	}
	return fmt.Errorf("%d entries did not apply:\n%s", len(stops)-seen, table)
}

func (c *Cluster) awaitMarker(ctx context.Context, region, marker string, end time.Time) error {
	for {
		var there bool
		conn, err := pgx.Connect(ctx, c.DSN(region))
		if err == nil {
			err = conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM marker.marker WHERE n = $1::text::bigint)", marker).Scan(&there)
			conn.Close(ctx)
		}
		if there {
			return nil
		}
		if time.Now().After(end) {
			r := c.Region(region)
			return fmt.Errorf("region %s has not applied everything in time: %s, %s (%v)", region, r.State, r.Health, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// unstable are lines of a dump that differ each time, and comments.
var unstable = regexp.MustCompile(`(?m)^(\\(un)?restrict .*|--.*)?\n`)

// sortGrants sorts privileges that follow each other. PostgreSQL sorts default ones by the
// numbers of the roles, which each region has its own of.
func sortGrants(dump string) string {
	lines := strings.Split(dump, "\n")
	grant := func(line string) bool {
		return strings.HasPrefix(line, "GRANT ") || strings.HasPrefix(line, "ALTER DEFAULT PRIVILEGES ") && strings.Contains(line, " GRANT ")
	}
	for from := 0; from < len(lines); from++ {
		to := from
		for to < len(lines) && grant(lines[to]) {
			to++
		}
		slices.Sort(lines[from:to])
		from = max(from, to)
	}
	return strings.Join(lines, "\n")
}

// stateOf returns everything that must be equal, by name.
func stateOf(ctx context.Context, dsn string) (map[string]string, error) {
	dump := exec.CommandContext(ctx, "pg_dump", "-s", "-N", "quorate", "-N", "quorate_fence", "--no-publications", "--no-tablespaces", dsn)
	schema, err := dump.Output()
	if err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			err = fmt.Errorf("%w: %s", err, exit.Stderr)
		}
		return nil, fmt.Errorf("pg_dump: %w", err)
	}
	out := map[string]string{"the schema": sortGrants(unstable.ReplaceAllString(string(schema), ""))}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, searchExtensions); err != nil {
		return nil, err
	}
	lines := func(sql string) (string, error) {
		rows, err := conn.Query(ctx, sql, pgx.QueryExecModeSimpleProtocol)
		if err != nil {
			return "", err
		}
		texts, err := pgx.CollectRows(rows, pgx.RowTo[string])
		return strings.Join(texts, "\n"), err
	}
	if out["the roles"], err = lines(`SELECT (r.rolname, r.rolsuper, r.rolinherit, r.rolcreaterole, r.rolcreatedb, r.rolcanlogin, r.rolconnlimit, r.rolvaliduntil, r.rolbypassrls, a.rolpassword,
		(SELECT array_agg(s.setconfig::text ORDER BY s.setdatabase) FROM pg_db_role_setting s WHERE s.setrole = r.oid),
		(SELECT array_agg(m.roleid::regrole::text ORDER BY m.roleid::regrole::text) FROM pg_auth_members m WHERE m.member = r.oid))::text
		FROM pg_roles r JOIN pg_authid a ON a.oid = r.oid WHERE r.oid >= 16384 ORDER BY r.rolname`); err != nil {
		return nil, err
	}
	relations, err := lines(`SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.relkind IN ('r', 'm') AND c.relpersistence = 'p' AND c.relispopulated AND n.nspname NOT LIKE 'pg\_%' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence') ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	for relation := range strings.FieldsFuncSeq(relations, func(r rune) bool { return r == '\n' }) {
		if out["table "+relation], err = lines("SELECT t::text FROM ONLY " + relation + ` t ORDER BY t::text COLLATE "C"`); err != nil {
			return nil, fmt.Errorf("%s: %w", relation, err)
		}
	}
	return out, nil
}

// firstDifference shows where two texts part.
func firstDifference(want, got string) string {
	a, b := strings.Split(want, "\n"), strings.Split(got, "\n")
	for i := range max(len(a), len(b)) {
		var x, y string
		if i < len(a) {
			x = a[i]
		}
		if i < len(b) {
			y = b[i]
		}
		if x != y {
			return fmt.Sprintf("line %d: the leader has %.300q, the region %.300q", i+1, x, y)
		}
	}
	return ""
}
