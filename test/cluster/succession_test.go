package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/replaystop"
)

// awaitHealthText waits until a region's HEALTH has a text, or no longer has it.
func (c *Cluster) awaitHealthText(region, text string, wanted bool) {
	c.t.Helper()
	c.Eventually(2*time.Minute, "the HEALTH of "+region+" to change: "+text, func(context.Context) error {
		if health := c.Region(region).Health; strings.Contains(health, text) != wanted {
			return errors.New(health)
		}
		return nil
	})
}

// Readers hold up replay in both followers. The leader says what that means until one of them has caught up.
func failoverWouldWait(t *testing.T, c *Cluster) {
	const note = "a failover would have to wait for replay"
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE reported (id int)")
	c.AwaitEqual()
	var readers []*pgx.Conn
	for _, region := range c.without(leader) {
		readers = append(readers, c.Connect(region))
		must(t, readers[len(readers)-1], "BEGIN", "SELECT FROM reported")
	}
	c.Exec(leader, "TRUNCATE reported")
	c.awaitHealthText(leader, note, true)
	readers[0].Close(t.Context())
	c.awaitHealthText(leader, note, false)
	readers[1].Close(t.Context())
	c.AwaitEqual()
}

// editStops restarts a region's sidecar with another history of stops.
func (c *Cluster) editStops(region string, edit func([]replaystop.Stop) []replaystop.Stop) {
	c.t.Helper()
	dir := c.Region(region).DataDirs["sidecar"]
	c.KillNow(region, sandbox.Sidecar)
	text, err := json.Marshal(edit(replaystop.Load(dir, slog.New(slog.DiscardHandler)).All()))
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "stoppages.json"), text, 0o600)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	c.StartAgain(region)
	c.AwaitEqual()
}

// Both followers stop after so many images that the next is due in a quarter of an hour. One is seeded
// nevertheless, and the other waits.
func oneIsSeededAtOnce(t *testing.T, c *Cluster) {
	leader := c.Leader()
	followers := slices.Sorted(slices.Values(c.without(leader)))
	c.AllowStop(followers...)
	c.AllowCopy(followers[0])
	const madeUp = "made up by the test"
	for _, region := range followers {
		c.editStops(region, func(stops []replaystop.Stop) []replaystop.Stop {
			return append(stops, slices.Repeat([]replaystop.Stop{{Problem: madeUp, Ended: time.Now(), How: replaystop.EndedByImage}}, 6)...)
		})
	}
	for _, region := range followers {
		c.byHand(region, "CREATE TABLE reminders (made_by text)")
	}
	seeded := c.logged(followers[0], "database seeded")
	c.Exec(leader, "CREATE TABLE reminders (id int PRIMARY KEY)")
	c.Eventually(3*time.Minute, "the first follower to be seeded", func(context.Context) error {
		if c.logged(followers[0], "database seeded") == seeded {
			return errors.New(c.Region(followers[0]).Health)
		}
		return nil
	})
	c.healed(2*time.Minute, followers[0])
	c.awaitHealthText(followers[1], "replay has stopped too often lately", true)
	c.byHand(followers[1], "DROP TABLE reminders")
	c.AwaitEqual()
	for _, region := range followers { // the guard compares the stops with the sidecar's log
		c.editStops(region, func(stops []replaystop.Stop) []replaystop.Stop {
			return slices.DeleteFunc(stops, func(st replaystop.Stop) bool { return st.Problem == madeUp })
		})
	}
}
