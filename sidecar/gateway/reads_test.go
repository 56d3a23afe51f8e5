package gateway

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
)

func TestLevels(t *testing.T) {
	g := &Gateway{}
	now := time.Now()
	for _, is := range []struct {
		options, name string
		newerThan     time.Duration // since, relative to now; 1: nothing is asked
	}{
		{"", "local", 1},
		{"-c quorate.read=local", "local", 1},
		{"-c quorate.read=linearizable", "linearizable", 0},
		{"-cquorate.read=linearizable -c quorate.read=bounded:5s", "bounded:5s", -5 * time.Second},
		{`--quorate.read=bounded:1m -c work_mem=1\ MB`, "bounded:1m", -time.Minute},
		{`-c application_name=a\ -c\ quorate.read=own`, "local", 1},
		{"-c", "local", 1},
		{"-ecQuorate.Read=linearizable", "linearizable", 0},
	} {
		l, err := g.levelOf(map[string]string{"user": "app", "options": is.options})
		if err != nil || l.name != is.name {
			t.Errorf("%q: %q, %v", is.options, l.name, err)
			continue
		}
		if (l.since == nil) != (is.newerThan == 1) {
			t.Errorf("%q: asks for something: %v", is.options, l.since != nil)
		} else if l.since != nil {
			if d := l.since().Sub(now) - is.newerThan; d < 0 || d > time.Second {
				t.Errorf("%q: since is %v off", is.options, d)
			}
		}
	}
	for _, bad := range []string{"", "strong", "bounded", "bounded:", "bounded:0s", "bounded:-5s", "bounded:5", "bounded:9999h"} {
		if _, err := g.levelOf(map[string]string{"Quorate.Read": bad}); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
	own, err := g.levelOf(map[string]string{"user": "app", routing.ReadSetting: "own"})
	if err != nil {
		t.Fatal(err)
	}
	before := own.since()
	g.writers.of("other").set()
	if !own.since().Equal(before) {
		t.Error("it waits for writes of another role")
	}
	g.writers.of("app").set()
	if own.since().Before(now) {
		t.Error("it does not wait for a write of its role")
	}
}

// The level of reading follows quorate.read as the server has it, whatever changed it.
func testReadSetting(t *testing.T, all *regions) {
	all.elect("r1")
	all.exec(t, "CREATE TABLE read (id int)", "GRANT SELECT ON read TO client",
		"CREATE FUNCTION read_as(text) RETURNS text RETURN set_config('quorate.read', $1, false)")
	defer all.exec(t, "DROP FUNCTION read_as")
	writer := connect(t, all.dsn("r1", "postgres:secret", ""))
	var writing sync.Mutex
	t.Cleanup(writing.Lock) // a look may outlast the test, and must not meet the closing of writer
	var looked atomic.Int32
	all.gateways["r1"].new = &freshness{look: func(ctx context.Context) error {
		if !writing.TryLock() {
			return context.Canceled
		}
		defer writing.Unlock()
		looked.Add(1)
		_, err := writer.Exec(ctx, "INSERT INTO read VALUES (1)") // arrives while the reader waits
		return err
	}}
	reader := connect(t, all.readDSN("r1", "client:secret"))
	for _, step := range []struct {
		sql   string
		waits bool
	}{
		{"SELECT 1", false},
		{"SET quorate.read = linearizable", true},
		{"RESET quorate.read", false},
		{`SET /* level */ "quorate"."read" = linearizable`, true},
		{"RESET ALL", false},
		{"BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL Quorate.Read TO 'linearizable'", true},
		{"COMMIT", false},
		{"BEGIN", false},
		{"SET quorate.read = 'linearizable'", true},
		{"ROLLBACK", false},
		{"SELECT set_config('quorate.' || 'read', 'linearizable', false)", true},
		{"DISCARD ALL", false},
	} {
		if _, err := reader.Exec(t.Context(), step.sql); err != nil {
			t.Fatalf("%s: %v", step.sql, err)
		}
		for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeSimpleProtocol, pgx.QueryExecModeExec} {
			before := looked.Load()
			var rows int32
			if err := reader.QueryRow(t.Context(), "SELECT count(*) FROM read", mode).Scan(&rows); err != nil {
				t.Fatalf("after %s: %v", step.sql, err)
			}
			if waited := looked.Load() > before; waited != step.waits {
				t.Errorf("after %s a read waits: %v", step.sql, waited)
			}
			if snapshot := step.waits && mode == pgx.QueryExecModeSimpleProtocol; snapshot && rows != looked.Load() {
				t.Errorf("after %s a read shows %d rows of %d", step.sql, rows, looked.Load())
			}
		}
	}
	// Each way counts in a session that has done nothing else, also for a request that is sent with it.
	for _, sql := range []string{`SET "quorate.read" = linearizable`, "SELECT read_as('linearizable')", `SELECT "set_config"(E'quorate\x2eread', 'linearizable', false)`,
		"DO 'BEGIN EXECUTE ''SET quorate.'' || ''read = linearizable''; END'"} {
		p := connect(t, strings.Replace(all.readDSN("r1", "client:secret"), "verify-full", "disable", 1)).PgConn().StartPipeline(t.Context())
		for _, one := range []string{sql, "SELECT count(*) FROM read"} {
			p.SendQueryParams(one, nil, nil, nil, nil)
			p.SendPipelineSync()
			p.SendFlushRequest()
		}
		before := looked.Load()
		if err := errors.Join(p.Flush(), p.Close()); err != nil || looked.Load() == before {
			t.Errorf("a read behind %s does not wait: %v", sql, err)
		}
	}
	if _, err := reader.Exec(t.Context(), "SET quorate.read = strong"); err != nil {
		t.Fatal(err)
	}
	if _, err := reader.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeInvalidValue {
		t.Errorf("with an unknown level: %v", err)
	}
}
