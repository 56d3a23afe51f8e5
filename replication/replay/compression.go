package replay

import (
	"fmt"

	"quorate/replication/entry"
)

// Whether a long value fits into an index depends on how it is compressed, which each session
// that writes chooses with default_toast_compression. The log does not say which method that
// was, and one transaction may have used both.

const programLimitExceeded = "54000"

func (f *fallbackState) canCompress(r refusal) bool {
	return r.conflict != nil && r.conflict.Table != "" && isCode(r.conflict.Err, programLimitExceeded) && !f.compressed[r.conflict.Table]
}

func (f *fallbackState) enableCompress(r refusal) {
	f.enableRowByRow(r)
	if f.compressed == nil {
		f.compressed = make(map[string]bool)
	}
	f.compressed[r.conflict.Table] = true
}

// rowWithEitherCompression applies the change of a row, and if that is too large, applies it
// again with the other method of compression, which then stays until the batch ends.
func (a *applier) rowWithEitherCompression(p *plan, c *entry.Change) error {
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.pl.makeOrdinary(p); err != nil { // which the rollback must not undo
		return err
	}
	if err := a.pl.query("SAVEPOINT compression", nil, expectation{anyRows: true}); err != nil {
		return err
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	try := func() error {
		if err := a.changeRow(p, c); err != nil {
			return err
		}
		if err := a.sendRuns(); err != nil {
			return err
		}
		return a.pl.drain()
	}
	err := try()
	if isCode(err, programLimitExceeded) {
		a.pl.discard()
		if _, other := a.s.conn.PgConn().Exec(a.ctx, `ROLLBACK TO compression; SELECT pg_catalog.set_config('default_toast_compression',
			CASE pg_catalog.current_setting('default_toast_compression') WHEN 'pglz' THEN 'lz4' ELSE 'pglz' END, true)`).ReadAll(); other != nil {
			return fmt.Errorf("%w; change the method of compression: %v", err, other)
		}
		err = try()
	}
	if err != nil {
		return err
	}
	return a.pl.query("RELEASE compression", nil, expectation{anyRows: true})
}
