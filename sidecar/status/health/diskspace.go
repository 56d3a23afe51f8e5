package health

import (
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// diskFullFor is how long PostgreSQL counts as short of space after it last refused to write
// for that reason: between refusals it may find room in what it has.
const diskFullFor = 5 * time.Second

const codeDiskFull = "53100"

// NoteWrite records the outcome of a write to PostgreSQL that is repeated about once a second.
func (b *Board) NoteWrite(err error, now time.Time) {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == codeDiskFull {
		full := Of("the disk of PostgreSQL is full: writes fail here until you free some space: "+pg.Message, "df -h")
		b.SetUntil(ServerDiskFull, now.Add(diskFullFor), full)
	}
}
