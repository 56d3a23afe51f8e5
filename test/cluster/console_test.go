package cluster

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/status/admin"
)

// consoleState has the figures of the console's api/state.
type consoleState struct {
	Leader    string
	MayFail   int `json:"may_fail"`
	Quorum    int `json:"phase2_quorum"`
	Databases []string
	Unwell    []string
	Regions   []struct {
		Name, Role string
		LagSlots   uint64  `json:"lag_slots"`
		LagSeconds float64 `json:"lag_seconds"`
	}
	Shards []struct {
		Leader          string
		Chosen, Applied uint64
	}
	Feed     struct{ Published, Chosen uint64 }
	Events   []struct{ Text string }
	Activity struct {
		PerSecond float64 `json:"per_second"`
		P50       float64 `json:"p50_ms"`
		P99       float64 `json:"p99_ms"`
	}
}

// Each figure that the console serves is compared with what the test has done, or with another source.
func TestConsoleFigures(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, WAN: sandbox.WANGlobal, Feed: true, Backup: true, OrdinaryRole: true, Settings: map[string]string{"log.max_bytes": "1GiB"}})
	console := c.Console()
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id serial PRIMARY KEY)")
	roundTripMS := func(from, to string) float64 {
		return float64(sandbox.RoundTrip(sandbox.WANGlobal, slices.Index(c.Names, from), slices.Index(c.Names, to)).Milliseconds())
	}

	others := c.without(leader)
	nearest := min(roundTripMS(leader, others[0]), roundTripMS(leader, others[1]))
	var state consoleState
	c.Eventually(time.Minute, "the rate and the latency of commits", func(ctx context.Context) error {
		c.Exec(leader, "INSERT INTO t DEFAULT VALUES")
		err := readConsole(ctx, console, "state", &state)
		return errors.Join(err, wrongUnless(state.Activity.PerSecond > 0 && state.Activity.P50 >= nearest && state.Activity.P99 >= state.Activity.P50, state.Activity))
	})
	var slot uint64
	var database string
	conn := c.Connect(leader)
	c.Eventually(time.Minute, "a commit in quorate.log, which the sidecar fills periodically", func(ctx context.Context) error {
		return conn.QueryRow(ctx, "SELECT max(slot), current_database() FROM quorate.log").Scan(&slot, &database)
	})
	c.Eventually(time.Minute, "the figures of a sound cluster", func(ctx context.Context) error {
		var s consoleState
		if err := readConsole(ctx, console, "state", &s); err != nil {
			return err
		}
		return wrongUnless(s.Leader == leader && s.Regions[slices.Index(c.Names, leader)].Role == admin.RoleLeader && s.MayFail == 1 && s.Quorum == 2 && len(s.Unwell) == 0 &&
			slices.Equal(s.Databases, []string{database}) && len(s.Shards) == 1 && s.Shards[0].Leader == leader && min(s.Shards[0].Chosen, s.Shards[0].Applied, s.Feed.Published, s.Feed.Chosen) >= slot, s)
	})

	c.Eventually(time.Minute, "the round trips", func(ctx context.Context) error {
		var trips map[string]map[string]float64
		err := readConsole(ctx, console, "round-trips", &trips)
		for _, from := range c.Names {
			for _, to := range c.without(from) {
				err = errors.Join(err, wrongUnless(trips[from][to] >= roundTripMS(from, to), trips))
			}
		}
		return err
	})

	for _, region := range c.Names {
		var dataDirectory string
		if err := c.Connect(region).QueryRow(t.Context(), "SHOW data_directory").Scan(&dataDirectory); err != nil {
			t.Fatal(err)
		}
		expires := expiryOf(t, filepath.Join(sandbox.CertificateDir(c.Dir), region+".crt"))
		c.Eventually(time.Minute, "what can run out in "+region, func(ctx context.Context) error {
			var capacity map[string]*consolepb.CapacityReply
			if err := readConsole(ctx, console, "capacity", &capacity); err != nil {
				return err
			}
			own, err := c.view(ctx, c.desc.Regions[slices.Index(c.Names, region)], admin.MainShard)
			if err != nil {
				return err
			}
			has := capacity[region]
			return wrongUnless(isDiskOf(has.GetServerDisk(), dataDirectory) && isDiskOf(has.GetLogDisk(), c.Dir) && len(has.GetUnknown()) == 0 &&
				has.GetLogBytes() > 0 && has.GetLogBytes() == int64(own.Own().LogBytes) && has.GetLogBytesMax() == 1<<30 && has.GetCertificateExpires() == expires.Unix(), has)
		})
	}

	c.AllowSlots("copier", "--tables", "by-name")
	c.Eventually(time.Minute, "a replication slot", func(ctx context.Context) error {
		conn, err := pgconn.Connect(ctx, c.ConsumerDSN("copier")+"&replication=database")
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return conn.Exec(ctx, "CREATE_REPLICATION_SLOT search LOGICAL pgoutput NOEXPORT_SNAPSHOT").Close()
	})
	c.Exec(leader, "INSERT INTO t DEFAULT VALUES", "INSERT INTO t DEFAULT VALUES")
	c.Eventually(time.Minute, "backups, replication slots and the history", func(ctx context.Context) error {
		var s struct {
			Backups admin.BackupView
			History []struct{ Command string }
			Slots   []struct {
				Name, Role string
				Behind     uint64
				KeptBytes  uint64 `json:"kept_bytes"`
			}
		}
		err := readConsole(ctx, console, "services", &s)
		return errors.Join(err, wrongUnless(s.Backups.Images > 0 && s.Backups.ImageBytes > 0 && len(s.Backups.Restorable) == 1 &&
			len(s.Slots) == 1 && s.Slots[0].Name == "search" && s.Slots[0].Role == "copier" && s.Slots[0].Behind >= 2 && s.Slots[0].KeptBytes > 0 &&
			slices.ContainsFunc(s.History, func(act struct{ Command string }) bool { return strings.Contains(act.Command, "slot allow copier") }), s))
	})

	// paxosctl console asks the first region, so that one stays.
	ill := c.other(leader, c.Names[0])
	c.Do("pause a server", func(ctx context.Context) error { return c.Pause(ctx, ill, sandbox.Postgres) })
	c.Exec(leader, "INSERT INTO t DEFAULT VALUES")
	c.Eventually(time.Minute, "the lag of a server that hangs, and why its disk is missing", func(ctx context.Context) error {
		var capacity map[string]*consolepb.CapacityReply
		if err := errors.Join(readConsole(ctx, console, "capacity", &capacity), readConsole(ctx, console, "state", &state)); err != nil {
			return err
		}
		r, has := state.Regions[slices.Index(c.Names, ill)], capacity[ill]
		return errors.Join(wrongUnless(r.LagSlots > 0 && r.LagSeconds > 0, r), wrongUnless(has.GetServerDisk() == nil && len(has.GetUnknown()) == 1, has))
	})
	c.KillNow(ill, sandbox.Both)
	c.Eventually(time.Minute, "the figures without a region", func(ctx context.Context) error {
		var findings []admin.FindingView
		if err := errors.Join(readConsole(ctx, console, "doctor", &findings), readConsole(ctx, console, "state", &state)); err != nil {
			return err
		}
		return errors.Join(wrongUnless(state.MayFail == 0 && slices.Contains(state.Unwell, ill) && slices.Contains(state.Events, struct{ Text string }{ill + " does not answer"}), state),
			wrongUnless(slices.ContainsFunc(findings, func(f admin.FindingView) bool { return f.Region == ill && f.Check == "reachable" }), findings))
	})
}

func wrongUnless(right bool, shown any) error {
	if right {
		return nil
	}
	return fmt.Errorf("the console has %+v", shown)
}

func readConsole(ctx context.Context, console, route string, into any) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, console+"api/"+route, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", route, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(into)
}

// isDiskOf allows for other programs that fill the disk meanwhile.
func isDiskOf(disk *consolepb.Disk, dir string) bool {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return false
	}
	size, free := int64(st.Blocks)*int64(st.Bsize), int64(st.Bavail)*int64(st.Bsize)
	return disk.GetSize() == size && max(disk.GetFree()-free, free-disk.GetFree()) < size/20
}

func expiryOf(t *testing.T, file string) time.Time {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(text)
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return certificate.NotAfter
}
