package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// The rows and the roles of a transaction are two entries. If the leader fails between them, the gateway finds the
// rows in the log, and must not report success. A transaction without roles at the same moment succeeds.
func TestNoSuccessWithoutTheRoles(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, AllowCopies: true})
	leader := c.Leader()
	gateway := c.Others(leader)[0]
	c.Exec(leader, "CREATE TABLE noted (what text PRIMARY KEY)", "CREATE ROLE team", "CREATE ROLE known", "CREATE ROLE tuned", "CREATE ROLE described",
		"CREATE FUNCTION enrol() RETURNS text LANGUAGE plpgsql AS $$ BEGIN CREATE ROLE enrolled; RETURN 'routine'; END $$")
	c.AwaitEqual()
	block := func(what, command string) []string {
		return []string{"BEGIN", fmt.Sprintf("INSERT INTO noted VALUES ('%s')", what), command, "COMMIT"}
	}
	const plain = "savepoint"
	transactions := map[string][]string{
		"role":       block("role", "CREATE ROLE fresh"),
		"membership": block("membership", "GRANT team TO known"),
		"setting":    block("setting", "ALTER ROLE tuned SET work_mem = '5MB'"),
		"comment":    block("comment", "COMMENT ON ROLE described IS 'a role'"),
		"routine":    {"INSERT INTO noted VALUES (enrol())"},
		plain:        {"BEGIN", "SAVEPOINT s", "INSERT INTO noted VALUES ('savepoint')", "RELEASE s", "COMMIT"},
	}
	conns := map[string]*pgx.Conn{}
	for what := range transactions {
		conn, err := pgx.Connect(t.Context(), c.GatewayAt(gateway, "gateway", "")+"?default_query_exec_mode=simple_protocol")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
		conns[what] = conn
	}
	// The sidecar cannot send the roles while this lock is held.
	if _, err := c.Connect(leader).Exec(t.Context(), "BEGIN; LOCK quorate.globals IN ROW SHARE MODE"); err != nil {
		t.Fatal(err)
	}
	answers := map[string]chan error{}
	begin := func(what string) {
		answer := make(chan error, 1)
		answers[what] = answer
		go func() {
			var err error
			for _, sql := range transactions[what] {
				if _, err = conns[what].Exec(t.Context(), sql); err != nil {
					break
				}
			}
			answer <- err
		}()
	}
	awaitRows := func() {
		c.Eventually(time.Minute, "the rows to reach another region", func(context.Context) error {
			if n := query[int](c, gateway, "SELECT count(*) FROM noted"); n < len(answers) {
				return fmt.Errorf("it has %d of %d", n, len(answers))
			}
			return nil
		})
	}
	for what := range transactions {
		if what != plain {
			begin(what)
		}
	}
	awaitRows()
	begin(plain) // its COMMIT waits behind the others
	awaitRows()
	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.Others(leader)...)
	if query[bool](c, next, "SELECT to_regrole('fresh') IS NOT NULL") {
		t.Fatal("the roles have reached the log, so nothing was tested")
	}
	for what, answer := range answers {
		err := <-answer
		if committed, lost := Verdict(err); what == plain && err != nil || what != plain && (err == nil || committed || lost || Repeatable(err)) {
			t.Errorf("%s: the client has got %v", what, err)
		}
	}
}
