package chaos

import (
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestInsertionsAreJudged gives the check each answer to a commit with no row, one row and two rows.
func TestInsertionsAreJudged(t *testing.T) {
	ended := func(code, message, detail string) error {
		return &pgconn.PgError{SeverityUnlocalized: "FATAL", Code: code, Message: message, Detail: detail}
	}
	for _, c := range []struct {
		answer      error
		least, most int
	}{
		{nil, 1, 1},
		{&pgconn.PgError{SeverityUnlocalized: "ERROR", Code: "40001"}, 0, 0},
		{ended("08007", "terminating connection; the transaction was committed", "r1:1:2:3"), 1, 1},
		{ended("08006", "terminating connection; the transaction was committed", ""), 1, 1},
		{ended("08006", "terminating connection; the transaction was not committed", ""), 0, 0},
		{ended("08007", "the transaction may have been committed", "r1:1:2:3"), 0, 1},
		{ended("57P01", "terminating connection", ""), 0, 1},
		{io.ErrUnexpectedEOF, 0, 1},
	} {
		for rows, marks := range []map[int64][]string{{}, {7: {"a"}}, {7: {"a", "a"}}} {
			r := newRun(t, nil)
			checkInsertions(r, map[int64]insertion{7: {outcome: outcomeOfCommit(c.answer), mark: "a"}}, marks)
			if right := c.least <= rows && rows <= c.most; right != (len(r.violations) == 0) {
				t.Errorf("%d rows after the answer %v: found %q", rows, c.answer, r.violations)
			}
		}
	}
	for want, marks := range map[string]map[int64][]string{"was written with the setting": {7: {""}}, "no client wrote it": {7: {"a"}, 8: {"a"}}} {
		r := newRun(t, nil)
		checkInsertions(r, map[int64]insertion{7: {outcome: acknowledged, mark: "a"}}, marks)
		if found := strings.Join(r.violations, "\n"); !strings.Contains(found, want) {
			t.Errorf("found %q, want %q", found, want)
		}
	}
}

// TestKeptSessionsNotice changes a session on a single server behind the back of its client, as a gateway must not.
func TestKeptSessionsNotice(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, newKeptSessions(nil).schema()...)
	for _, c := range []struct{ spoil, want string }{
		{`SELECT`, ""},
		{`RESET work_mem`, "has the settings"},
		{`RESET chaos.mark`, "was written with the setting"},
		{`DEALLOCATE put`, "has lost a prepared statement"},
		{`BEGIN`, "has the transaction status T"},
		{`BEGIN; SELECT 1/0`, "was told of no error"},
		{`INSERT INTO unkeyed SELECT * FROM unkeyed LIMIT 1`, "is there 2 times"},
		{`DELETE FROM unkeyed`, "is lost"},
	} {
		r := newRun(t, nil)
		w := newKeptSessions(r)
		postgrestest.Exec(t, admin, w.reset()...)
		conn := postgrestest.Connect(t, server, "postgres")
		s := &keptSession{work: w, conn: conn.PgConn(), rng: rand.New(rand.NewPCG(1, 1))}
		if !s.begin(t.Context()) {
			t.Fatal("the session has not begun")
		}
		s.step(t.Context())
		_, _ = conn.Exec(t.Context(), c.spoil) // One of them is meant to fail.
		s.checkState(t.Context())
		for range 12 {
			s.step(t.Context())
		}
		conn.Close(t.Context())
		if err := w.check(t.Context(), r, admin); err != nil {
			t.Fatal(err)
		}
		if found := strings.Join(r.violations, "\n"); c.want == "" && found != "" || !strings.Contains(found, c.want) {
			t.Errorf("%s: found %q, want %q", c.spoil, found, c.want)
		}
	}
}
