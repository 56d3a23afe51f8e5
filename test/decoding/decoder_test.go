package decoding

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"quorate/test/eventually"
)

const (
	// pauseMax is far less than the sidecar waits for a stalled server.
	pauseMax = 400 * time.Millisecond
	// restartsApart keeps the leadership in place: a leader that loses its sessions twice within 30 s gives it up.
	restartsApart = 50 * time.Second
)

// decoderSteps vary how far the decoder is behind. It reads only flushed WAL, so without them it mostly
// reads a transaction when another one commits.
var decoderSteps = []kind{
	{"decoder catches up", 4, false, func(s *session) bool { return s.decoder.catchUp() }},
	{"decoder pauses", 4, false, func(s *session) bool { return s.decoder.pause() }},
	{"decoder restarts", 1, true, func(s *session) bool { return s.decoder.restart() }},
}

// decoder is the walsender from which the leader's sidecar reads the round's database.
type decoder struct {
	*round
	paused int         // It is the process that was stopped, or 0.
	timer  *time.Timer // It continues that process after pauseMax.
}

// walsender finds the walsender, and the command that has started its stream.
const walsender = `SELECT a.pid, a.query FROM pg_replication_slots s JOIN pg_stat_activity a ON a.pid = s.active_pid
	WHERE s.database = current_database() AND a.backend_type = 'walsender'`

// pid returns 0 between two streams.
func (d *decoder) pid() (pid int) {
	if d.err == nil {
		d.fail(d.migration.conn.QueryRow(d.ctx, "SELECT coalesce(max(pid), 0) FROM ("+walsender+") w").Scan(&pid))
	}
	return pid
}

// streams is false if the sidecar has stopped asking for running transactions.
func (d *decoder) streams() bool {
	return !slices.ContainsFunc(d.migration.texts("SELECT query FROM ("+walsender+") w"), func(command string) bool {
		return strings.HasPrefix(command, "START_REPLICATION") && !strings.Contains(command, "streaming")
	})
}

func (d *decoder) say(text string) {
	d.transcript = append(d.transcript, line{who: "decoder", text: text})
}

func (d *decoder) pause() bool {
	d.resume()
	pid := d.pid()
	if pid == 0 || syscall.Kill(pid, syscall.SIGSTOP) != nil { // The stream may have just ended.
		return false
	}
	d.paused, d.timer = pid, time.AfterFunc(pauseMax, func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	d.say("pauses for " + pauseMax.String() + " at most")
	d.tally.counts[countPauses]++
	return true
}

func (d *decoder) resume() {
	if d.paused != 0 && d.timer.Stop() {
		_ = syscall.Kill(d.paused, syscall.SIGCONT) // It fails only if the process has ended.
	}
	d.paused = 0
}

// catchUp returns when the sidecar has received all WAL up to now.
func (d *decoder) catchUp() bool {
	if d.resume(); d.err != nil {
		return false
	}
	d.marks++
	_, err := d.migration.conn.Exec(d.ctx, fmt.Sprintf("SET LOCAL synchronous_commit = on; INSERT INTO public.marks VALUES (%d)", d.marks))
	d.fail(err)
	d.say("has caught up")
	return true
}

// restart ends the walsender, so that the next one reads the open transactions from their beginning.
func (d *decoder) restart() bool {
	if d.resume(); time.Since(d.restarted) < restartsApart {
		return false
	}
	pid := d.pid()
	if pid == 0 {
		return false
	}
	_, err := d.migration.conn.Exec(d.ctx, "SELECT pg_terminate_backend($1)", pid)
	d.fail(err)
	d.say("is ended")
	d.catchUp()
	d.restarted = time.Now()
	d.tally.counts[countRestarted]++
	return true
}

// awaitStreaming waits until the server sends running transactions. After an obstacle the sidecar asks for them
// again only when the slot can restart behind it. That needs a record of the running transactions in the WAL,
// which the server writes every 15 s, and for each new replication slot.
func (d *decoder) awaitStreaming() error {
	conn := d.migration.conn
	return eventually.Poll(d.ctx, patience, eventually.Pause{Min: 200 * time.Millisecond, Max: time.Second}, func(ctx context.Context) error {
		var pid int
		var command string
		if err := conn.QueryRow(ctx, walsender).Scan(&pid, &command); err != nil {
			return fmt.Errorf("find the walsender: %w", err)
		}
		if strings.Contains(command, "streaming") {
			return nil
		}
		_, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_create_logical_replication_slot('nudge', 'pgoutput', true)")
		d.catchUp()
		return errors.Join(fmt.Errorf("the sidecar does not ask for running transactions: %s", command), err)
	})
}
