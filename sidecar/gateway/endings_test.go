package gateway

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqlnotice"
	"quorate/test/endings"
)

// However a transaction ends whose wait the server has left to the gateway, the client is told of success
// exactly if a majority has it by then.
func TestEndings(t *testing.T) {
	t.Parallel()
	all := start(t)
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	postgrestest.Exec(t, admin, "CREATE TABLE sink (n int)", "CREATE TABLE written (by text)",
		"CREATE FUNCTION leave() RETURNS int LANGUAGE plpgsql AS $$BEGIN RAISE INFO 'on' USING ERRCODE = '"+sqlnotice.LeftWaiting+"'; RETURN 1; END$$")
	checker := postgrestest.Connect(t, all.servers["r1"], "app")
	var checking sync.Mutex // The session of the last ending may still be waiting when the next one begins.
	for prefix, majority := range map[string]bool{"led": true, "cut": false} {
		var names []string
		ways := endings.All(prefix, func(suffix string) []string {
			names = append(names, suffix)
			return []string{"INSERT INTO written VALUES ('" + suffix + "')", "INSERT INTO sink VALUES (leave())"}
		})
		for i, e := range ways {
			// A wait before the commit ends well: it covers nothing.
			covered := make(chan struct{}, 1)
			all.set(func() {
				all.confirmed = func(ctx context.Context) error {
					checking.Lock()
					defer checking.Unlock()
					var committed bool
					if err := checker.QueryRow(context.WithoutCancel(ctx), "SELECT EXISTS (SELECT FROM written WHERE by = $1)", names[i]).Scan(&committed); err != nil || !committed {
						return err
					}
					if !majority {
						return errors.New("cut off")
					}
					select {
					case covered <- struct{}{}:
					default:
					}
					return nil
				}
			})
			var function uint32
			postgrestest.Exec(t, admin, e.Setup)
			if err := admin.QueryRow(t.Context(), "SELECT coalesce(to_regproc(nullif($1, ''))::oid, 0)", e.Function).Scan(&function); err != nil {
				t.Fatal(err)
			}
			conn := postgrestest.Socket(t, connect(t, all.dsn(all.names[i%2], "postgres:secret", "")))
			if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
				t.Fatal(err)
			}
			client, err := e.Open(conn, function)
			if err != nil {
				t.Fatalf("%s: %v", e.Name, err)
			}
			switch err := client.Run(); {
			case majority && (err != nil || len(covered) == 0):
				t.Errorf("%s, with a majority: %v; its commit was awaited: %v", e.Name, err, len(covered) > 0)
			case !majority && (err == nil || !strings.HasPrefix(err.Error(), "0800")):
				t.Errorf("%s, without a majority: %v", e.Name, err)
			}
			conn.Close()
		}
	}
}
