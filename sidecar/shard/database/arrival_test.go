package database

import (
	"errors"
	"log/slog"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/sidecar/shard/monitor"
	"quorate/test/skip"
)

// A direct connection may take the name just before the gateway's command, which then fails. If its COMMIT did not wait, its
// client has had success, and the database must stay.
func TestOnlyTheGatewaysDatabaseIsGivenUp(t *testing.T) {
	skip.Unless(t, skip.Quick)
	server := postgrestest.Start(t, nil)
	first, direct, gateway := postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres")
	s := NewSet(Config{Monitor: new(monitor.Monitor), DataDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	defer s.end()
	ended, running := catalog.PresentDatabase{OID: 20001, Name: "ended"}, catalog.PresentDatabase{OID: 20002, Name: "running"}
	const id = "SELECT pg_current_xact_id()::xid"
	postgrestest.Exec(t, gateway, "BEGIN")
	if err := errors.Join(direct.QueryRow(t.Context(), id).Scan(&ended.Writer), gateway.QueryRow(t.Context(), id).Scan(&running.Writer)); err != nil {
		t.Fatal(err)
	}
	for p, givenUp := range map[catalog.PresentDatabase]bool{ended: false, running: true} {
		s.arrivals[p.Name] = &Arrival{set: s, name: p.Name, process: gateway.PgConn().PID()}
		if belongs, err := s.belongsToArrival(t.Context(), first, p); err != nil || !belongs {
			t.Errorf("all commits wait for the database whose creation is %s: %v", p.Name, err)
		}
		if got := s.unanswered.has(unansweredKey(p)); got != givenUp {
			t.Errorf("if the gateway's command fails, the database whose creation is %s is dropped: %v", p.Name, got)
		}
	}
}
