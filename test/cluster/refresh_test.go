package cluster

import (
	"context"
	"testing"

	"quorate/deploy/sandbox"
)

// TestRefreshesAcrossLeaders refreshes one view concurrently under three leaders. Each has the rows in another physical
// order, and the last has got them by a copy. The backup follows too.
func TestRefreshesAcrossLeaders(t *testing.T) {
	c := Start(t, Options{Regions: 3, Backup: true})
	first := c.Leader()
	c.Exec(first, "CREATE TABLE reading (id int PRIMARY KEY, level numeric)", "INSERT INTO reading SELECT n, 1.0 FROM generate_series(1, 2000) n",
		"CREATE MATERIALIZED VIEW report AS SELECT nullif(id, 2) AS id, level, random() < 0.01 AS drawn FROM reading", "CREATE UNIQUE INDEX ON report (id)")
	c.Backup(true)
	const digest = "SELECT md5(string_agg(r::text, '' ORDER BY id)) FROM report r"
	refresh := func(leader string, regions ...string) {
		t.Helper()
		c.AwaitEqual(regions...)
		follower := regions[0]
		if follower == leader {
			follower = regions[1]
		}
		c.Exec(leader, "UPDATE reading SET level = level * 1.0 WHERE id % 100 = 7", "DELETE FROM reading WHERE id = (SELECT max(id) FROM reading)",
			"REFRESH MATERIALIZED VIEW CONCURRENTLY report")
		c.AwaitEqual(regions...)
		if got, want := query[string](c, follower, digest), query[string](c, leader, digest); got != want {
			t.Errorf("%s has other rows than %s", follower, leader)
		}
		if written := query[int](c, follower, "SELECT count(*)::int FROM report WHERE xmin = (SELECT xmin FROM report WHERE id = 7)"); written > 200 {
			t.Errorf("%s has written %d rows", follower, written)
		}
	}
	all := c.without()
	refresh(first, all...)

	c.KillNow(first, sandbox.Both)
	second := c.Leader(c.without(first)...)
	refresh(second, c.without(first)...)

	c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, first) })
	c.StartAgain(first)
	refresh(second, all...)
	c.HandOver(first)
	refresh(first, all...)

	c.Backup(false)
	into := Spare(t).DSN("restored")
	if _, err := c.Restore(into, "--latest"); err != nil {
		t.Fatal(err)
	}
	if got, err := queryIn[string](t.Context(), into, digest); err != nil || got != query[string](c, first, digest) {
		t.Errorf("the restored view has other rows: %v", err)
	}
}
