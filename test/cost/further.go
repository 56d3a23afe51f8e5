package main

import (
	"context"
	"errors"
	"slices"
	"time"
)

// furtherName is the database that countFurther adds.
const furtherName = "further"

// furtherCost is what an idle further database is asked, in the leader and in the average follower.
type furtherCost struct {
	minute     [2]work // while no database has a client
	committing [2]work // while the first database commits, for each commit
}

// countFurther counts in a sandbox of its own. Some looks at an idle database happen once a minute, so it counts a whole one.
func countFurther(ctx context.Context, dir, program string) (cost furtherCost, err error) {
	c, err := startCluster(ctx, dir, program, "top")
	if err != nil {
		return cost, err
	}
	defer func() { err = errors.Join(err, c.stop(ctx)) }()
	if _, err := c.client.Exec(ctx, "CREATE DATABASE "+furtherName); err != nil {
		return cost, err
	}
	insert := func(int) error {
		_, err := c.client.Exec(ctx, insertRow)
		return err
	}
	// A region that has the row has the database too.
	if err := errors.Join(c.repeat(ctx, 1, 0, insert), sleep(ctx, calmAfter)); err != nil {
		return cost, err
	}
	there := *c
	there.regions = slices.Clone(c.regions)
	for i := range there.regions {
		there.regions[i].only = furtherName
	}
	if cost.minute, err = there.during(ctx, func() error { return sleep(ctx, time.Minute) }); err != nil {
		return cost, err
	}
	if cost.committing, err = there.during(ctx, func() error { return c.repeat(ctx, commits, commitEvery, insert) }); err != nil {
		return cost, err
	}
	for i := range cost.minute {
		cost.minute[i], cost.committing[i] = cost.minute[i].times(60/cost.minute[i].seconds), cost.committing[i].times(1.0/commits)
	}
	return cost, c.keptLeader(ctx)
}

// report accepts no query during the commits, because they can fall between two periodic ones. The minute has the same counter.
func (f furtherCost) report(report *report, verbose bool) {
	list := func(w work) {
		if verbose {
			report.list(w.statements, 0.001)
		}
	}
	for i, side := range []string{"leader", "follower"} {
		report.add("further_minute_"+side+"_queries", f.minute[i].counts["queries"], "")
		list(f.minute[i])
		report.addUnneeded("further_commit_"+side+"_queries", f.committing[i].counts["queries"], "")
		list(f.committing[i])
	}
}
