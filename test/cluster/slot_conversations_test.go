package cluster

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// converse sends a request, and describes the answers up to ReadyForQuery: their kinds, rows, codes and tags.
func converse(t *testing.T, conn *pgconn.PgConn, request ...pgproto3.FrontendMessage) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, m := range request {
		conn.Frontend().Send(m)
	}
	if err := conn.Frontend().Flush(); err != nil {
		t.Fatal(err)
	}
	var answers []string
	for {
		m, err := conn.ReceiveMessage(ctx)
		switch m := m.(type) {
		case nil:
			t.Fatalf("after %q: %v", answers, err)
		case *pgproto3.RowDescription:
			for _, f := range m.Fields {
				answers = append(answers, "column "+string(f.Name))
			}
		case *pgproto3.DataRow:
			if len(m.Values) == 1 { // the others have positions
				answers = append(answers, "row "+string(m.Values[0]))
			}
		case *pgproto3.ErrorResponse:
			answers = append(answers, m.Severity+" "+m.Code)
		case *pgproto3.CommandComplete:
			answers = append(answers, string(m.CommandTag))
		case *pgproto3.ReadyForQuery:
			return strings.Join(append(answers, "ready "+string(m.TxStatus)), ", ")
		}
	}
}

// requireAnswersOfAWalsender has the same conversation with the gateway and with the leader's own server. Role
// regional has REPLICATION.
func (c *Cluster) requireAnswersOfAWalsender(t *testing.T, region string) {
	config, err := pgconn.ParseConfig(c.DSN(c.Leader()))
	if err != nil {
		t.Fatal(err)
	}
	config.User, config.Password, config.RuntimeParams["replication"] = "regional", "regional", "database"
	native, err := pgconn.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer native.Close(t.Context())
	ours := c.replicate("copier", region)
	defer ours.Close(t.Context())
	same := func(request ...pgproto3.FrontendMessage) {
		t.Helper()
		if got, want := converse(t, ours, request...), converse(t, native, request...); got != want {
			t.Errorf("%+v\n got %s\nwant %s", request[0], got, want)
		}
	}
	queries := func(texts ...string) {
		t.Helper()
		for _, text := range texts {
			same(&pgproto3.Query{String: text})
		}
	}

	same(&pgproto3.Sync{})
	same(&pgproto3.Flush{}, &pgproto3.Query{String: "SELECT 1"})
	same(&pgproto3.Parse{Query: "SELECT 1"}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Query{String: "SELECT 2"}, &pgproto3.Sync{})
	same(&pgproto3.FunctionCall{Function: 89})
	queries("", "IDENTIFY_SYSTEM", "BEGIN", "DROP_REPLICATION_SLOT absent", "SELECT 1", "IDENTIFY_SYSTEM")
	same(&pgproto3.Sync{})
	queries("ROLLBACK")

	// The functions have done their work when they return, also in a transaction that keeps its snapshot.
	const create, drop = "SELECT slot_name FROM pg_create_logical_replication_slot('talk', 'pgoutput');", "SELECT pg_drop_replication_slot('talk');"
	const count = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'talk';"
	queries(create+count+drop+count+create, create, "SELECT pg_replication_slot_advance('talk', '0/1')",
		"SELECT (pg_replication_slot_advance('talk', pg_current_wal_flush_lsn())).slot_name", "SELECT pg_replication_slot_advance('absent', '0/1')",
		"DO $$ BEGIN PERFORM pg_create_logical_replication_slot('talk', 'pgoutput'); EXCEPTION WHEN duplicate_object THEN NULL; END $$",
		"BEGIN ISOLATION LEVEL REPEATABLE READ;"+drop+create+drop+"COMMIT", drop)

	// Timeouts end the wait for a running transaction, and leave no slot.
	writer := c.Connect(c.Leader())
	must(t, writer, "BEGIN; INSERT INTO t VALUES ('running')")
	queries("SET lock_timeout = 100", "CREATE_REPLICATION_SLOT talk LOGICAL pgoutput", create, "SET lock_timeout = 0; SET statement_timeout = 300", create, "RESET statement_timeout")
	must(t, writer, "ROLLBACK")
	queries(create + drop + count)

	// What is not imitated is refused.
	wantRefusal(t, ours, "SELECT pg_logical_emit_message(false, 'app', 'outside')", "0A000")
	wantRefusal(t, ours, "SELECT * FROM pg_logical_slot_peek_binary_changes('shop', NULL, NULL, 'proto_version', '1')", "0A000")

	// The position of a message lies after the commits before it, and before its own.
	var positions []pglogrepl.LSN
	for _, call := range []string{"pg_current_wal_lsn()", "pg_logical_emit_message(true, 'app', 'within')", "pg_current_wal_lsn()"} {
		result, err := askLSNs(t.Context(), ours, "SELECT "+call)
		if err != nil {
			t.Fatal(err)
		}
		positions = append(positions, result...)
	}
	if positions[0] > positions[1] || positions[1] >= positions[2] {
		t.Errorf("before, of and after a message the positions are %s", positions)
	}
}
