package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// ageStep is how far the counters move at once. PostgreSQL stops at 2^31 ids without freezing.
	ageStep = 1100 * idsInCommitFile
	// idsInCommitFile is how many transactions a file in pg_xact has. A counter may only jump to the beginning of a page there.
	idsInCommitFile = 1 << 20
)

// PassHalfAnEpoch lets all servers use up more than 2^31 transaction ids, while they and their sidecars run.
//
// Real transactions would take hours for that, and pg_resetwal needs a server that is stopped and has no replication slot.
// So the counters are moved in the servers' memory. The ids in between count as rolled back.
func (c *Cluster) PassHalfAnEpoch() {
	c.t.Helper()
	leader := c.Leader()
	regions := append(c.Others(leader), leader) // A follower whose counter is behind would use ids up to follow.
	var goal uint64
	if err := c.Connect(leader).QueryRow(c.t.Context(), "SELECT pg_current_xact_id()").Scan(&goal); err != nil {
		c.t.Fatal(err)
	}
	goal -= goal % idsInCommitFile
	for range 2 {
		goal += ageStep
		for _, region := range regions {
			conn := c.Connect(region)
			// A transaction that takes its id at the same moment can undo the move.
			c.Eventually(time.Minute, "the new counter of "+region, func(ctx context.Context) error { return moveCounter(ctx, conn, goal) })
			conn.Close(c.t.Context())
		}
		for _, region := range regions {
			c.freeze(region)
		}
	}
}

// freeze returns when nothing in a server is older than the last step. Autovacuum does the work, which also reaches template0.
func (c *Cluster) freeze(region string) {
	c.t.Helper()
	c.Exec(region, "ALTER SYSTEM SET autovacuum_naptime = 1", "SELECT pg_reload_conf()")
	conn := c.Connect(region)
	defer conn.Close(c.t.Context())
	c.Eventually(5*time.Minute, "frozen databases in "+region, func(ctx context.Context) error {
		if _, err := conn.Exec(ctx, "CHECKPOINT"); err != nil { // which lets the replication slots move on
			return err
		}
		var old string
		err := conn.QueryRow(ctx, `SELECT concat(string_agg(name, ', ')), pg_sleep(0.2) FROM (
			SELECT datname, datfrozenxid FROM pg_database UNION ALL SELECT slot_name, catalog_xmin FROM pg_replication_slots) o (name, id)
			WHERE age(id) > current_setting('autovacuum_freeze_max_age')::int`).Scan(&old, nil)
		if err == nil && old != "" {
			err = errors.New("these are old: " + old)
		}
		return err
	})
	c.Exec(region, "ALTER SYSTEM RESET autovacuum_naptime", "SELECT pg_reload_conf()")
}

// moveCounter returns nil if the session's server has reached a transaction id. Otherwise it sets the counter to that id.
func moveCounter(ctx context.Context, conn *pgx.Conn, goal uint64) error {
	var now uint64
	var data string
	if err := conn.QueryRow(ctx, "SELECT pg_current_xact_id(), current_setting('data_directory')").Scan(&now, &data); err != nil || now >= goal {
		return err
	}
	if err := addCommitFiles(filepath.Join(data, "pg_xact"), now, goal); err != nil {
		return err
	}
	process := fmt.Sprint("/proc/", conn.PgConn().PID())
	memory, err := os.OpenFile(process+"/mem", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer memory.Close()
	address, err := findCounter(process, memory, now)
	if err != nil {
		return err
	}
	_, err = memory.WriteAt(binary.NativeEndian.AppendUint64(nil, goal), address)
	return errors.Join(err, fmt.Errorf("it was at %d", now))
}

// addCommitFiles gives the skipped ids a status, for the functions that ask for one.
func addCommitFiles(directory string, from, to uint64) error {
	var owner syscall.Stat_t
	if err := syscall.Stat(directory, &owner); err != nil {
		return err
	}
	for id := from; id < to; id += idsInCommitFile {
		file, err := os.OpenFile(filepath.Join(directory, fmt.Sprintf("%04X", uint32(id)/idsInCommitFile)), os.O_CREATE|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		if err := errors.Join(file.Truncate(idsInCommitFile/4), file.Chown(int(owner.Uid), int(owner.Gid)), file.Close()); err != nil {
			return err
		}
	}
	return nil
}

// findCounter returns the address of nextXid in a backend. The limits that follow it in PostgreSQL's struct tell it from other
// copies of that number: the one at which the server stops lies three million ids before the one at which ids would wrap.
func findCounter(process string, memory *os.File, recent uint64) (int64, error) {
	const stopLimit, wrapLimit, searchedBytes = 20, 24, 8 << 20
	mappings, err := os.ReadFile(process + "/maps")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(mappings)) {
		var start, end int64
		if _, err := fmt.Sscanf(line, "%x-%x rw-s", &start, &end); err != nil || end-start < searchedBytes {
			continue
		}
		shared, order := make([]byte, searchedBytes), binary.NativeEndian
		if _, err := memory.ReadAt(shared, start); err != nil {
			return 0, err
		}
		for at := 0; at+wrapLimit < len(shared); at += 8 {
			if order.Uint64(shared[at:])-recent < idsInCommitFile && order.Uint32(shared[at+wrapLimit:])-order.Uint32(shared[at+stopLimit:]) == 3_000_000 {
				return start + int64(at), nil
			}
		}
	}
	return 0, errors.New("the counter of transaction ids was not found in the server's shared memory")
}
