package sqlviews

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/sidecar/status/history"
)

const untranslatableCharacter = "22P05"

// publishHistory copies the region's history to quorate.history, if its file has been replaced since.
func (p *Publisher) publishHistory(ctx context.Context, v *views) error {
	path := filepath.Join(p.Region.DataDir, history.File)
	now, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if was := v.history; was != nil && os.SameFile(was, now) && was.ModTime().Equal(now.ModTime()) && was.Size() == now.Size() {
		return nil
	}
	acts, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	err = catalog.PublishHistory(ctx, p.conn, acts)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == untranslatableCharacter { // in the database's encoding
		err = catalog.PublishHistory(ctx, p.conn, []byte(strings.Map(asASCII, string(acts))))
	}
	if err == nil {
		v.history = now
	}
	return err
}

func asASCII(r rune) rune {
	if r > unicode.MaxASCII {
		return '?'
	}
	return r
}
