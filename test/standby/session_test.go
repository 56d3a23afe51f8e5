package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// hangsAfter ends a wait that would go on for ever. It decides no outcome.
const hangsAfter = 2 * time.Minute

// outcome is the answer to a statement.
type outcome struct {
	text string // the command tags and rows, or the error
	code string // the SQLSTATE, or lost; empty: it has succeeded
}

// lost is the code of a connection that has broken without an error of the server.
const lost = "08---"

func failure(err error) outcome {
	if pg, is := errors.AsType[*pgconn.PgError](err); is {
		return outcome{code: pg.Code, text: pg.Code + " " + pg.Message}
	}
	return outcome{code: lost, text: err.Error()}
}

// session is one side of a conversation. It connects when it has no connection.
type session struct {
	dsn      func() string
	database string // empty: the first one
	schema   string
	extended bool // it sends single statements in that protocol
	conn     *pgconn.PgConn
}

func (s *session) connect(ctx context.Context) error {
	cfg, err := pgconn.ParseConfig(s.dsn())
	if err != nil {
		return err
	}
	cfg.User, cfg.Password, cfg.Database = role, password, cmp.Or(s.database, database)
	cfg.RuntimeParams["search_path"] = s.schema
	s.conn, err = pgconn.ConnectConfig(ctx, cfg)
	return err
}

func (s *session) close() {
	if s.conn != nil {
		s.conn.Close(context.Background())
		s.conn = nil
	}
}

func (s *session) ended() bool { return s.conn == nil || s.conn.IsClosed() }

func (s *session) inTransaction() bool { return !s.ended() && s.conn.TxStatus() != 'I' }

// run sends a statement. One that begins with `\c NAME ` gets a session of its own with that database.
func (s *session) run(sql string) outcome {
	if rest, other := strings.CutPrefix(sql, `\c `); other {
		name, sql, _ := strings.Cut(rest, " ")
		visit := &session{dsn: s.dsn, database: name, schema: "public"}
		defer visit.close()
		return visit.run(sql)
	}
	ctx, cancel := context.WithTimeout(context.Background(), hangsAfter)
	defer cancel()
	if s.conn == nil {
		if err := s.connect(ctx); err != nil {
			return failure(err)
		}
	}
	results, err := s.send(ctx, sql)
	if err != nil {
		return failure(err)
	}
	var parts []string
	for _, r := range results {
		parts = append(parts, r.CommandTag.String())
		for _, row := range r.Rows {
			parts = append(parts, printed(row))
		}
	}
	return outcome{text: strings.Join(parts, " ")}
}

func (s *session) send(ctx context.Context, sql string) ([]*pgconn.Result, error) {
	switch {
	case strings.HasSuffix(sql, "FROM STDIN"):
		tag, err := s.conn.CopyFrom(ctx, strings.NewReader("1\n2\n"), sql)
		return []*pgconn.Result{{CommandTag: tag}}, err
	case strings.HasSuffix(sql, "TO STDOUT"):
		var copied strings.Builder
		tag, err := s.conn.CopyTo(ctx, &copied, sql)
		return []*pgconn.Result{{CommandTag: tag, Rows: [][][]byte{{[]byte(copied.String())}}}}, err
	case s.extended && !strings.Contains(sql, ";"):
		result := s.conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
		return []*pgconn.Result{result}, result.Err
	}
	return s.conn.Exec(ctx, sql).ReadAll()
}

const null = "NULL"

func printed(row [][]byte) string {
	values := make([]string, len(row))
	for i, value := range row {
		if values[i] = fmt.Sprintf("%q", value); value == nil {
			values[i] = null
		}
	}
	return "(" + strings.Join(values, ", ") + ")"
}
