package internals

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

const decoderReport = "docs/internals/decoder-report.md"

// TestStreamingLosesCommittedChanges runs the SQL of the report on PostgreSQL's streaming decoder. It fails on
// a server that has been mended, so that somebody looks whether capture still needs its guard.
func TestStreamingLosesCommittedChanges(t *testing.T) {
	page, err := os.ReadFile("../../" + decoderReport)
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```sql\n(.*?)\n```").FindAllStringSubmatch(string(page), -1)
	if len(blocks) != 4 {
		t.Fatalf("%s has %d blocks of SQL instead of a beginning, two examples and a query", decoderReport, len(blocks))
	}
	// A record of another process between the message and the next row would part their positions.
	server := postgrestest.Start(t, map[string]string{"autovacuum": "off", "bgwriter_delay": "10s"})
	for n, loss := range []string{"value", "message"} {
		t.Run(loss, func(t *testing.T) {
			postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE "+loss)
			conn, other := postgrestest.Connect(t, server, loss), postgrestest.Connect(t, server, loss)
			postgrestest.Exec(t, conn, strings.Split(blocks[0][1], "\n")...)
			before, rest, _ := strings.Cut(blocks[1+n][1], "-- In another session: ")
			beside, after, _ := strings.Cut(rest, "\n")
			postgrestest.Exec(t, conn, before)
			postgrestest.Exec(t, other, beside)
			postgrestest.Exec(t, conn, after)
			rows, _ := conn.Query(t.Context(), blocks[3][1])
			arrives, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
				Streaming string
				Arrives   bool
			}])
			postgrestest.Exec(t, conn, "SELECT pg_drop_replication_slot('s')")
			switch result := fmt.Sprint(arrives); {
			case err != nil:
				t.Fatal(err)
			case result == "[{off true} {on true}]":
				t.Errorf("PostgreSQL %s no longer loses the %s when it streams. Find the release that has mended it, and say so in %s. "+
					"Capture needs its guard for as long as an earlier one is supported.", conn.PgConn().ParameterStatus("server_version"), loss, decoderReport)
			case result != "[{off true} {on false}]":
				t.Errorf("the %s does not arrive without streaming either: %s", loss, result)
			}
		})
	}
}
