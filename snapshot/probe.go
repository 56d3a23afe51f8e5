package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
)

// ErrPrograms says that pg_dump or pg_restore do not behave as this package assumes.
var ErrPrograms = errors.New("pg_dump and pg_restore do not work as Quorate expects")

// The probe dumps a catalog that every database has, and that no command locks against readers.
const (
	probeTable = "pg_catalog.pg_am"
	probeOID   = "2601"
)

var probeColumns = regexp.MustCompile(`(?s)^CREATE TABLE pg_catalog\.pg_am \(\s*oid .*\samname .*\samhandler .*\samtype `)

// ProbePrograms tries what this package relies on and PostgreSQL does not promise: the lines of
// pg_restore --list, and the script of pg_dump --binary-upgrade. It only reads from the database of
// connString, whose server has the version serverVersionNum. An error that wraps ErrPrograms is a verdict.
// Any other error is none: the server may be down or busy.
func ProbePrograms(ctx context.Context, binDir, connString string, serverVersionNum int) error {
	for _, name := range []string{"pg_dump", "pg_restore"} {
		if _, err := os.Stat(filepath.Join(binDir, name)); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%w: %s has no %s", ErrPrograms, binDir, name)
		}
	}
	archive, err := dumpProbeTable(ctx, binDir, connString, serverVersionNum)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "quorate-probe-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	scripts, err := tableScripts(ctx, &LoadConfig{BinDir: binDir, ConnString: connString, Dir: dir}, archive)
	switch {
	case gaveUp(err): // pg_restore needs no server for this
		return fmt.Errorf("%w: %w", ErrPrograms, err)
	case err != nil:
		return err
	case len(scripts) != 1 || scripts[probeOID] == nil:
		return fmt.Errorf("%w: pg_restore --list does not show %s alone, with its oid", ErrPrograms, probeTable)
	case !slices.ContainsFunc(scripts[probeOID], probeColumns.MatchString):
		return fmt.Errorf("%w: pg_dump --binary-upgrade does not create the columns of %s in their order", ErrPrograms, probeTable)
	}
	return nil
}

// dumpProbeTable returns an archive like those of dumpInOrder. pg_dump has one exit status for all
// errors, so --binary-upgrade is blamed only if it fails both before and after a dump that works without it.
func dumpProbeTable(ctx context.Context, binDir, connString string, serverVersionNum int) ([]byte, error) {
	dump := func(args ...string) ([]byte, error) {
		p, err := newDump(ctx, binDir, connString, serverVersionNum, append(args, "--table="+probeTable)...)
		if err != nil {
			return nil, err
		}
		return p.output()
	}
	archive, err := dump(keepOrder)
	if gaveUp(err) {
		if _, err = dump(); err == nil {
			if archive, err = dump(keepOrder); gaveUp(err) {
				return nil, fmt.Errorf("%w: pg_dump %s: %w", ErrPrograms, keepOrder, err)
			}
		}
	}
	if err != nil {
		return nil, fmt.Errorf("pg_dump: %w", err)
	}
	return archive, nil
}

// gaveUp reports whether a program has ended with an error by itself, and not by a signal.
func gaveUp(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.Exited()
}
