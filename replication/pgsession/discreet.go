package pgsession

import (
	"errors"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
)

// RedactError returns err with a text that has no value of a row in it, if PostgreSQL's
// message is a part of the text. It wraps err.
func RedactError(err error) error {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) {
		return err
	}
	hidden := withoutValues(pg)
	if hidden == pg.Message {
		return err
	}
	return &told{err, strings.ReplaceAll(err.Error(), pg.Message, hidden)}
}

type told struct {
	error
	text string
}

func (e *told) Error() string { return e.text }

func (e *told) Unwrap() error { return e.error }

// quotes are the quotation marks of PostgreSQL's translations.
const quotes = `"«»„“”‘’「」`

// withoutValues returns an error's message. PostgreSQL quotes a value there only if the
// value itself is at fault (class 22). A function can raise any text (class P0).
func withoutValues(err *pgconn.PgError) string {
	switch {
	case strings.HasPrefix(err.Code, "22"):
		first, last := strings.IndexAny(err.Message, quotes), strings.LastIndexAny(err.Message, quotes)
		if first < last {
			_, size := utf8.DecodeRuneInString(err.Message[last:])
			return err.Message[:first] + `"…"` + err.Message[last+size:]
		}
	case strings.HasPrefix(err.Code, "P0"):
		return "a function raised an error, whose text is in the server's log"
	}
	return err.Message
}

// RedactDSNError returns what is wrong with a connection string that cannot be parsed. The parser's
// own error quotes the string, and hides a password only if it finds its end.
func RedactDSNError(err error) error {
	if err == nil {
		return nil
	}
	return errors.New("cannot be read as a connection string: in a URL, characters such as @ / : % in a password must be written as %40 %2F %3A %25")
}
