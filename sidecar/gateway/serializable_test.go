package gateway

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
)

func extendedRequest(sql string, values ...[]byte) []pgproto3.FrontendMessage {
	return []pgproto3.FrontendMessage{&pgproto3.Parse{Query: sql}, &pgproto3.Bind{Parameters: values}, &pgproto3.Execute{}}
}

func TestFollowerRefusesSerializableSnapshots(t *testing.T) {
	t.Parallel()
	s := &screenScene{regions: start(t), t: t}
	s.gateways["r2"].FollowSchema(s.changes.Load)
	s.define("CREATE SCHEMA eu", "CREATE TABLE eu.orders ()", "CREATE TABLE accounts ()", "GRANT pg_read_all_data TO client")
	for _, part := range []struct {
		name string
		run  func()
	}{{"generated", s.generatedIsolation}, {"pipelines", s.isolationInPipelines}, {"defaults", s.isolationByDefault},
		{"cancels", s.cancelHitsTheQuestion}, {"shards", s.isolationBesideShards}} {
		t.Run(part.name, func(t *testing.T) { s.t = t; part.run() })
	}
}

// generatedIsolation gives the same statements to the leader and the follower. The follower must refuse a query exactly if the
// leader runs it under SERIALIZABLE.
func (s *screenScene) generatedIsolation() {
	random := rand.New(rand.NewPCG(1, 2))
	forms := []string{"BEGIN", "BEGIN ISOLATION LEVEL %", "START TRANSACTION READ ONLY, ISOLATION LEVEL %", "SET TRANSACTION ISOLATION LEVEL %",
		"SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL %", "SET default_transaction_isolation = '%'",
		"SET LOCAL default_transaction_isolation = '%'", "RESET default_transaction_isolation", "RESET ALL", "COMMIT", "ROLLBACK", "COMMIT AND CHAIN", "", ""}
	refused := 0
	for session := range 12 {
		options := []string{"", "", "default_transaction_isolation=serializable"}[session%3]
		leader, follower := s.reader("r1", options), s.reader("r2", options)
		var sent []string
		for range 40 {
			sql := strings.Replace(forms[random.IntN(len(forms))], "%", []string{"serializable", "repeatable read", "read committed"}[random.IntN(3)], 1)
			if sql == "" {
				sql = "SELECT current_setting('transaction_' || 'isolation')"
			}
			sent = append(sent, sql)
			want, _ := leader.ask(sql)
			var got []string
			if random.IntN(2) == 0 {
				got, _ = follower.ask(sql)
			} else {
				follower.send(append(extendedRequest(sql), &pgproto3.Sync{})...)
				got, _ = follower.answer()
			}
			code := codeIn(want)
			if slices.Contains(want, "D [serializable]") {
				code, refused = refusal.CodeNotSupported, refused+1
			}
			if codeIn(got) != code {
				s.t.Fatalf("with %q, after %q the follower answers %q, and the leader %q", options, sent, got, want)
			}
			if code != "" {
				leader.ask("ROLLBACK")
				follower.ask("ROLLBACK")
			}
		}
		leader.conn.Close()
		follower.conn.Close()
	}
	if refused < 10 {
		s.t.Errorf("only %d queries were serializable", refused)
	}
}

// isolationInPipelines has new sessions, in which the gateway first hears of the level within a request.
func (s *screenScene) isolationInPipelines() {
	s.expect(s.reader("r2", ""), refusal.CodeNotSupported, "BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE accounts; COMMIT")
	s.expect(s.reader("r2", ""), "", "SELECT 'serializable'", "TABLE accounts", "BEGIN READ WRITE; SELECT FROM pg_class LIMIT 1; COMMIT")
	for _, first := range [][]pgproto3.FrontendMessage{
		slices.Concat(extendedRequest("BEGIN"), extendedRequest("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")),
		extendedRequest("SELECT set_config($1, $2, false)", []byte("default_transaction_isolation"), []byte("serializable")),
		extendedRequest("SELECT set_config('default_transaction_isolation', $1, false)", []byte("serializable")),
	} {
		client := s.reader("r2", "")
		client.send(append(first, &pgproto3.Sync{})...)
		if got, _ := client.answer(); codeIn(got) != "" {
			s.t.Errorf("choosing the level gets %q", got)
		}
		s.expect(client, refusal.CodeNotSupported, "TABLE accounts")
	}
	s.expectBehind(s.reader("r2", ""), "SET default_transaction_isolation = serializable", "TABLE accounts")
}

// expectBehind sends two requests in one write. The first must pass, and the second must be refused.
func (s *screenScene) expectBehind(client *rawClient, first, second string) {
	s.t.Helper()
	client.send(&pgproto3.Query{String: first}, &pgproto3.Query{String: second})
	passed, _ := client.answer()
	if refused, _ := client.answer(); codeIn(passed) != "" || codeIn(refused) != refusal.CodeNotSupported {
		s.t.Errorf("%s gets %q, and %s behind it gets %q", first, passed, second, refused)
	}
}

func (s *screenScene) isolationByDefault() {
	for _, target := range []string{"ROLE client", "DATABASE app", "SYSTEM"} {
		s.exec(s.t, "ALTER "+target+" SET default_transaction_isolation = serializable")
		s.reload(s.t)
		conn := connect(s.t, s.readDSN("r2", "client:secret"))
		_, err := conn.Exec(s.t.Context(), "TABLE accounts")
		if code(err) != refusal.CodeNotSupported || !strings.Contains(hint(err), "SET default_transaction_isolation = 'repeatable read'") {
			s.t.Errorf("after ALTER %s a query gets %v, with the hint %q", target, err, hint(err))
		}
		s.expect(s.reader("r2", ""), "", "SET default_transaction_isolation = 'repeatable read'", "TABLE accounts")
		s.expect(s.reader("r1", ""), "", "TABLE accounts")
		s.exec(s.t, "ALTER "+target+" RESET default_transaction_isolation")
		s.reload(s.t)
	}
}

// cancelHitsTheQuestion cancels the query with which the gateway asks for the session's default. The client's request must fail instead.
func (s *screenScene) cancelHitsTheQuestion() {
	admin := postgrestest.Connect(s.t, s.servers["r2"], "app")
	for _, first := range []string{"SET default_transaction_isolation = 'read committed'", "BEGIN; SELECT 'serializable'"} {
		client := s.reader("r2", "")
		s.expect(client, "", first)
		postgrestest.Exec(s.t, admin, "BEGIN", "LOCK pg_depend")
		client.send(extendedRequest("TABLE accounts")...)
		eventually.NoError(s.t, time.Minute, "the question waits", func(ctx context.Context) error {
			return admin.QueryRow(ctx, `SELECT pg_cancel_backend(pid) FROM pg_stat_clear_snapshot(), pg_stat_activity
				WHERE usename = 'client' AND wait_event_type = 'Lock'`).Scan(new(bool))
		})
		client.send(&pgproto3.Sync{})
		if got, _ := client.answer(); codeIn(got) != refusal.CodeCancelled {
			s.t.Errorf("after %s the cancelled request gets %q", first, got)
		}
		postgrestest.Exec(s.t, admin, "ROLLBACK")
		s.expect(client, "", "ROLLBACK", "TABLE accounts")
	}
}

func (s *screenScene) isolationBesideShards() {
	s.place("eu", "eu", "r2")
	for _, g := range s.gateways {
		g.awaitSurvey(s.t.Context(), g.first)
		eventually.True(s.t, time.Minute, "the shard is known", func() bool { leader, _, _ := g.leaders.Get("eu"); return leader.Region == "r2" })
	}
	for region, tables := range map[string][2]string{"r1": {"accounts", "eu.orders"}, "r2": {"eu.orders", "accounts"}} {
		client := s.reader(region, "default_transaction_isolation=serializable")
		s.expect(client, "", "TABLE "+tables[0])
		s.expect(client, refusal.CodeNotSupported, "TABLE "+tables[1])
	}
}
