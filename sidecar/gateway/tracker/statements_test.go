package tracker

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/prepared"
)

const setter = "SELECT set_config($1, $2, false)"

var (
	ready    = &pgproto3.ReadyForQuery{TxStatus: Idle}
	selected = &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}
)

func prepare(t *testing.T, track *Tracker, name, text string) {
	track.Sent(encode(t, &pgproto3.Parse{Name: name, Query: text}, &pgproto3.Sync{}))
	track.Received(encode(t, &pgproto3.ParseComplete{}, ready))
}

func setTenant(t *testing.T, track *Tracker, name string) {
	values := [][]byte{[]byte("app.tenant"), []byte(name)}
	track.Sent(encode(t, &pgproto3.Bind{PreparedStatement: name, Parameters: values}, &pgproto3.Execute{}, &pgproto3.Sync{}))
	track.Received(encode(t, &pgproto3.BindComplete{}, selected, ready))
}

// A driver gives each statement a new name, runs it once and closes it. The session keeps the setting, and nothing of the statements.
func TestClosedStatementsAreForgotten(t *testing.T) {
	for _, keeps := range []bool{false, true} {
		track := New(Options{Writes: true, Keeps: keeps})
		for n := range 600 {
			name := fmt.Sprint("s", n)
			prepare(t, track, name, setter)
			setTenant(t, track, name)
			if n == 0 { // only the server can say whether a custom setting exists
				track.Read(Reading{Statements: track.Statements()})
			}
			if n%2 == 0 {
				track.Sent(encode(t, &pgproto3.Close{ObjectType: 'S', Name: name}, &pgproto3.Sync{}))
				track.Received(encode(t, &pgproto3.CloseComplete{}, ready))
			} else {
				track.Sent(encode(t, &pgproto3.Query{String: "DEALLOCATE " + name}))
				track.Received(encode(t, &pgproto3.CommandComplete{CommandTag: []byte("DEALLOCATE")}, ready))
			}
		}
		track.Sent(encode(t, &pgproto3.Query{String: "SELECT has_function_privilege('now()', 'execute')"}))
		track.Received(encode(t, selected, ready))
		u := track.Usage()
		if u.Lasting || !slices.Equal(u.Names, []string{"app.tenant"}) || !track.Idle() || track.Obstacle() != "" || track.table.Bytes() != 0 {
			t.Errorf("the usage is %+v, the obstacle %q, and the table has %d bytes", u.Effects, track.Obstacle(), track.table.Bytes())
		}
		if made := track.Changes().Settings; keeps && (track.Unread() || len(made) != 1 || made[0].Value != "s599") {
			t.Errorf("unread is %v, and the next server would get %+v", track.Unread(), made)
		}
	}
}

// A Close that the server has skipped leaves the statement, whatever the client has tried to prepare in its place.
func TestSkippedCloseLeavesItsStatement(t *testing.T) {
	track := New(Options{Writes: true})
	prepare(t, track, "s", setter)
	track.Sent(encode(t, &pgproto3.Execute{Portal: "none"}, &pgproto3.Close{ObjectType: 'S', Name: "s"},
		&pgproto3.Parse{Name: "s", Query: "SELECT $1, $2"}, &pgproto3.Sync{}))
	setTenant(t, track, "s") // it is sent before the error arrives
	if u := track.Usage(); u.Lasting || !slices.Equal(u.Names, []string{"app.tenant"}) {
		t.Errorf("the usage is %+v", u.Effects)
	}
}

// A pipeline may replace a deferred statement before it binds that name. Then nothing is left to prepare again.
func TestDeferredStatementIsReplaced(t *testing.T) {
	track := New(Options{Writes: true})
	prepare(t, track, "s", "TABLE gone")
	track.Defer(map[string][]byte{"s": []byte("TABLE gone\x00\x00\x00")})
	track.Sent(encode(t, &pgproto3.Close{ObjectType: 'S', Name: "s"}, &pgproto3.Parse{Name: "s", Query: "SELECT"}))
	rest := encode(t, &pgproto3.Bind{PreparedStatement: "s"}, &pgproto3.Sync{})
	for track.UsesDeferred(rest) {
		if own, _, err := track.Reprepare(rest); err != nil {
			t.Fatal(err)
		} else if own != nil {
			track.Received(encode(t, &pgproto3.CloseComplete{}, &pgproto3.ParseComplete{}, &pgproto3.ParameterDescription{}, &pgproto3.RowDescription{}))
		}
	}
	track.Sent(rest)
	if track.Received(encode(t, &pgproto3.BindComplete{}, ready)); !track.Idle() || track.hasDeferred() {
		t.Errorf("idle is %v, and a statement is deferred: %v", track.Idle(), track.hasDeferred())
	}
}

// A session beyond the bound ends with its server. It still moves, unless it may have run a forgotten statement that names a setting.
func TestSessionBeyondTheBound(t *testing.T) {
	padding := " --" + strings.Repeat("x", prepared.BytesMax/20)
	for text, moves := range map[string]bool{"SELECT $1, $2": true, setter: false} {
		track := New(Options{Writes: true, Keeps: true})
		prepare(t, track, "setter", setter)
		for n := range 21 {
			prepare(t, track, fmt.Sprint(n), text+padding)
		}
		for n := range 21 {
			setTenant(t, track, fmt.Sprint(n))
		}
		setTenant(t, track, "setter")
		if u := track.Usage(); u.Lasting == moves || !slices.Contains(u.Names, "app.tenant") || track.Obstacle() == "" || track.CanDefer("0") {
			t.Errorf("%s: the usage is %+v, and the obstacle %q", text, u.Effects, track.Obstacle())
		}
	}
}
