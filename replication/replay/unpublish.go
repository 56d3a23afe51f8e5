package replay

import (
	"fmt"

	"quorate/replication/entry"
	"quorate/replication/ownname"
)

// The server sends capture what replay has written, row by row, and no later commit before it is through:
// their COMMITs wait for as long. So a large batch turns off inserts, updates and deletes in capture's
// publication, and turns them on again before it commits. Decoding reads the catalogs as each transaction
// saw them, so it passes over the rows of this one and of no other.
//
// That does not hold on every server. On PostgreSQL 18 a table that pgoutput first meets in such a batch stays
// unpublished, and later commits in it would reach no other region. See Config.MayUnpublish.

const (
	// A batch is large if it has at least largeChanges changes or largeBytes bytes.
	largeChanges = 5000
	largeBytes   = 4 << 20
	// unpublishEvery is after how many rows a batch retries if it has found the publication in use.
	unpublishEvery = 20_000
)

// unpublishSQL changes no row while another batch has done the same, nor if the database has a replication slot
// of someone else, which may read the same publication. A slot that is made later begins after this
// transaction, which has an id by then.
const unpublishSQL = `UPDATE pg_catalog.pg_publication SET pubinsert = false, pubupdate = false, pubdelete = false
	WHERE oid = (SELECT oid FROM pg_catalog.pg_publication WHERE pubname = $1 AND pubinsert AND pubupdate AND pubdelete FOR UPDATE SKIP LOCKED)
	  AND NOT EXISTS (` + slotsOfOthers + `)`

// slotsOfOthers finds the replication slots of this database's own subscribers.
const slotsOfOthers = `SELECT FROM pg_catalog.pg_replication_slots WHERE database = current_database() AND slot_name !~ '` + ownname.Slot + `'`

// unpublishing is how far a batch has come with keeping its rows out of the publication.
type unpublishing struct {
	wanted bool
	done   bool
	rows   int // the rows that were written before the publication was turned off
}

func isLarge(batch []Transaction) bool {
	changes, bytes := sizeOf(batch)
	return changes >= largeChanges || bytes >= largeBytes
}

func sizeOf(batch []Transaction) (changes, bytes uint64) {
	for i := range batch {
		if p := &batch[i].Payload; p.Type == entry.TypeTransaction || p.Type == entry.TypeCommit {
			changes, bytes = changes+uint64(p.Header.Changes), bytes+p.Header.BodyBytes
		}
	}
	return changes, bytes
}

// unpublish is called before rows of a schema are written.
func (a *applier) unpublish(schema string) error {
	u := &a.unpublishing
	if !u.wanted || u.done {
		return nil
	}
	due := u.rows%unpublishEvery == 0
	if u.rows++; !due {
		return nil
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	if _, err := a.s.conn.Exec(a.ctx, "SELECT pg_catalog.pg_logical_emit_message(true, $1::text, $2::text)", entry.UnpublishedPrefix, schema); err != nil {
		return fmt.Errorf("note that rows are not published: %w", err)
	}
	tag, err := a.s.conn.Exec(a.ctx, unpublishSQL, a.s.cfg.Publication)
	if err != nil {
		return fmt.Errorf("keep a large batch out of publication %s: %w", a.s.cfg.Publication, err)
	}
	u.done = tag.RowsAffected() > 0
	return nil
}

// publishAgain undoes unpublish. The pipeline must be drained.
func (a *applier) publishAgain() error {
	if !a.unpublishing.done {
		return nil
	}
	const sql = "UPDATE pg_catalog.pg_publication SET pubinsert = true, pubupdate = true, pubdelete = true WHERE pubname = $1"
	if _, err := a.s.conn.Exec(a.ctx, sql, a.s.cfg.Publication); err != nil {
		return fmt.Errorf("restore publication %s: %w", a.s.cfg.Publication, err)
	}
	return nil
}
