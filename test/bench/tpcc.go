package main

import (
	"bytes"
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox"
)

const (
	tpccDriver  = "go-tpc" // beside the commands that are measured
	tpccClients = 32
	// tpccConditions is how many of the twelve consistency conditions the driver checks. The eleventh holds only before the first delivery.
	tpccConditions = 11
)

var newOrdersAMinute = regexp.MustCompile(`(?m)^tpmC: ([\d.]+),`)

// tpcc measures TPC-C with one warehouse and without think times: nearly half of the transactions update the warehouse's row.
// Then it checks the consistency conditions in every region.
func (b *bench) tpcc(ctx context.Context) error {
	if _, err := os.Stat(filepath.Join(b.bin, tpccDriver)); err != nil {
		return fmt.Errorf("%w: make bench PART=tpcc builds it", err)
	}
	dir := filepath.Join(b.dir, "tpcc")
	peer, err := startQuorumCommit(ctx, filepath.Join(dir, "peer"), b.pgBin, sandbox.WANGlobal, 0, replicas)
	if err != nil {
		return fmt.Errorf("start the peer: %w", err)
	}
	defer peer.stop()
	ours, err := b.startQuorate(ctx, filepath.Join(dir, "quorate"), sandbox.WANGlobal, replicas)
	if err != nil {
		return fmt.Errorf("start quorate: %w", err)
	}
	defer ours.stop()
	b.progress("tpcc: the warehouses")
	loading, loadCtx := errgroup.WithContext(ctx)
	for _, c := range []contender{ours, peer} {
		loading.Go(func() error {
			_, err := b.driveTPCC(loadCtx, c.dsn(), "prepare", "--no-check", "--retry-count", "0")
			return err
		})
	}
	if err := loading.Wait(); err != nil {
		return err
	}
	if err := ours.vacuum(ctx); err != nil {
		return err
	}
	if err := exec1(ctx, peer.dsn(), "VACUUM ANALYZE"); err != nil {
		return err
	}
	modes := []string{"early", "wait"}
	var all []contender
	for _, mode := range modes {
		address, err := ours.gatewayDSN("gateway", "quorate.commit="+mode)
		if err != nil {
			return err
		}
		all = append(all, viaGateway{ours, address})
	}
	bouncer, err := peer.behindBouncer(ctx)
	if err != nil {
		return err
	}
	results, err := b.tpccTurns(ctx, append(all, bouncer, peer))
	if err != nil {
		return err
	}
	if err := b.checkTPCC(ctx, ours); err != nil {
		return err
	}
	for i, mode := range modes {
		t := threeWays{peer: bouncer, gateway: results[i], bouncer: results[len(modes)], direct: results[len(modes)+1]}
		b.report.add(t.rates("tpcc_"+mode, "", "tpmC")...)
	}
	return nil
}

// tpccTurns returns the new orders a minute of each contender's turns.
func (b *bench) tpccTurns(ctx context.Context, all []contender) ([]result, error) {
	// The driver opens new sessions for each turn. In a shorter one, their start would decide the rate.
	const turn = 30 * time.Second
	rounds := 3
	if b.short {
		rounds = 1
	}
	results := make([]result, len(all))
	for range rounds {
		for i, c := range all {
			out, err := b.driveTPCC(ctx, c.dsn(), "run", "--threads", strconv.Itoa(tpccClients), "--time", turn.String())
			if err != nil {
				return nil, err
			}
			found := newOrdersAMinute.FindSubmatch(out)
			if found == nil {
				return nil, fmt.Errorf("%s made no new order:\n%s", c.name(), out)
			}
			rate, err := strconv.ParseFloat(string(found[1]), 64)
			if err != nil {
				return nil, err
			}
			b.progress("  tpcc, %s: %.0f tpmC", c.name(), rate)
			results[i].rates = append(results[i].rates, rate)
			if err := c.settle(ctx); err != nil {
				return nil, err
			}
		}
	}
	return results, nil
}

// checkTPCC fails unless every region is consistent, and has the leader's orders and payments. A short run has time
// for the conditions of only two regions.
func (b *bench) checkTPCC(ctx context.Context, c *quorateCluster) error {
	// Without it the tenth condition reads the whole history for each customer.
	if err := exec1(ctx, c.dsn(), "CREATE INDEX ON history (h_c_w_id, h_c_d_id, h_c_id)"); err != nil {
		return err
	}
	if err := c.vacuum(ctx); err != nil {
		return err
	}
	want, err := tpccTotals(ctx, c.dsn())
	if err != nil {
		return err
	}
	checked := c.names
	if b.short {
		checked = checked[:2]
	}
	for i, region := range c.names {
		b.progress("tpcc: consistency in %s", region)
		if got, err := tpccTotals(ctx, c.dsns[region]); err != nil {
			return err
		} else if got != want {
			return fmt.Errorf("%s has %s, and the leader %s", region, got, want)
		}
		if i >= len(checked) {
			continue
		}
		out, err := b.driveTPCC(ctx, c.dsns[region], "check")
		if err != nil {
			return fmt.Errorf("%s: %w", region, err)
		}
		if n := bytes.Count(out, []byte("begin to check")); n != tpccConditions {
			return fmt.Errorf("%s: %d conditions were checked instead of %d:\n%s", region, n, tpccConditions, out)
		}
	}
	b.report.note("tpcc, %d clients: %d consistency conditions hold in %s, and all regions have %s", tpccClients, tpccConditions, strings.Join(checked, ", "), want)
	return nil
}

func tpccTotals(ctx context.Context, dsn string) (totals string, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	err = conn.QueryRow(ctx, "SELECT format('%s orders and payments of %s', (SELECT count(*) FROM orders), w_ytd) FROM warehouse").Scan(&totals)
	return totals, err
}

// driveTPCC runs a command of the driver, and returns its output. The driver reports most failures only there.
func (b *bench) driveTPCC(ctx context.Context, dsn, command string, args ...string) ([]byte, error) {
	u, err := url.Parse(dsn)
	if err != nil {
		return nil, err
	}
	password, _ := u.User.Password()
	parameters := u.Query()
	parameters.Set("sslmode", "disable")
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, filepath.Join(b.bin, tpccDriver), append([]string{"tpcc", command, "--warehouses", "1", "--interval", "1h",
		"--driver", "postgres", "--host", u.Hostname(), "--port", u.Port(), "--user", u.User.Username(), "--password", password,
		"--db", strings.TrimPrefix(u.Path, "/"), "--conn-params", parameters.Encode()}, args...)...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w\n%s", tpccDriver, command, err, out)
	}
	if bytes.Contains(out, []byte("failed")) || !bytes.Contains(out, []byte("Finished")) {
		return nil, fmt.Errorf("%s %s:\n%s", tpccDriver, command, out)
	}
	return out, nil
}
