package replay

import (
	"encoding/hex"

	"quorate/replication/entry"
)

// emit writes an application's message to this server's WAL, after the rows that preceded it, so
// that the region's replication slots have it.
func (a *applier) emit(c *entry.Change) error {
	if a.touched != nil && a.touched.collecting {
		return nil // the WAL of a commit that is being undone cannot be taken back
	}
	if err := a.sendRuns(); err != nil {
		return err
	}
	params := [][]byte{append([]byte{}, c.Prefix...), hex.AppendEncode([]byte(`\x`), c.Content)}
	return a.pl.query("SELECT pg_catalog.pg_logical_emit_message(true, $1::pg_catalog.text, $2::pg_catalog.bytea)", params, expectation{anyRows: true})
}

// largeObject applies a change of a large object. No row depends on one, so runs stay as they are.
func (a *applier) largeObject(content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return unfit("it changed a large object")
	}
	return a.pl.query("SELECT quorate.replay_large_object($1)", [][]byte{content}, expectation{anyRows: true})
}

// setSequence repeats a setval. A repair need not undo one, because marks set the sequences.
func (a *applier) setSequence(content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return nil
	}
	return a.pl.query("SELECT quorate.replay_sequence($1)", [][]byte{content}, expectation{anyRows: true})
}

// queueAnalyze queues tables for ANALYZE, which package statistics runs beside replay.
func (a *applier) queueAnalyze(content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return nil
	}
	return a.pl.query("SELECT quorate.replay_analyze($1)", [][]byte{content}, expectation{anyRows: true})
}
