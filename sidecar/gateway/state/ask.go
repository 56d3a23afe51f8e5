package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
)

// withoutJIT lasts to the end of the transaction. With a setting such as enable_seqscan = off, the server would
// take seconds to compile the gateway's questions.
const withoutJIT = `pg_catalog.set_config('jit', 'off', true)`

// WithoutTimeout begins a script: the client's statement_timeout is not meant for what follows it.
const WithoutTimeout = `SELECT pg_catalog.set_config('statement_timeout', '0', true), ` + withoutJIT

// AskTries is how often a question is asked. A request to cancel may hit it instead of a statement.
const AskTries = 3

// Asker runs a statement in a database, and returns its rows.
type Asker func(statement string) ([][]string, error)

// AskerOf returns one for a connection of the sidecar.
func AskerOf(ctx context.Context, conn *pgx.Conn) Asker {
	return func(statement string) (rows [][]string, err error) {
		result := conn.PgConn().ExecParams(ctx, statement, nil, nil, nil, nil).Read()
		for _, values := range result.Rows {
			row := make([]string, len(values))
			for i, value := range values {
				row[i] = string(value)
			}
			rows = append(rows, row)
		}
		return rows, result.Err
	}
}

// askerIn returns one for a client's session, which is idle. It appends what the server reports meanwhile.
func askerIn(conn io.ReadWriter, reported *[]byte) Asker {
	return func(statement string) ([][]string, error) {
		rows, err := inTransaction(conn, reported, func(request *script.Script) {
			request.Run(WithoutTimeout)
			request.Run(statement)
		})
		return rows[min(1, len(rows)):], err
	}
}

// inTransaction runs statements in a client's session, which is idle, and rolls them back.
func inTransaction(conn io.ReadWriter, reported *[]byte, add func(*script.Script)) ([][]string, error) {
	var request script.Script
	request.Run("BEGIN ISOLATION LEVEL READ COMMITTED") // the session's default may wait for a safe snapshot
	add(&request)
	request.Sync()
	request.Run("ROLLBACK")
	rows, more, err := request.Send(conn)
	*reported = append(*reported, more...)
	if script.IsSQLState(err) && request.Status != tracker.Idle {
		more, failed := rollBack(conn)
		*reported, err = append(*reported, more...), cmp.Or(failed, err)
	}
	return rows, err
}

// rollBack ends the gateway's transaction after its ROLLBACK was hit by a request to cancel, or by the
// client's statement_timeout.
func rollBack(conn io.ReadWriter) (reported []byte, err error) {
	for range AskTries {
		var request script.Script
		request.Sync()
		request.Run("ROLLBACK")
		_, more, err := request.Send(conn)
		reported = append(reported, more...)
		if err != nil && !script.IsSQLState(err) {
			return reported, err
		}
		if request.Status == tracker.Idle {
			return reported, nil
		}
	}
	return reported, errors.New("the server has not ended the gateway's transaction")
}

// array returns an array as SQL has it.
func array[T string | uint32](elements []T) string {
	quoted := make([]string, len(elements))
	for i, e := range elements {
		quoted[i] = fmt.Sprintf(`"%v"`, e)
	}
	return "{" + strings.Join(quoted, ",") + "}"
}
