package region

import (
	"errors"
	"fmt"
	"testing"

	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/health"
)

// Only a server that is down may lead an operator to the section that begins by starting PostgreSQL.
func TestEachCauseOfAnOutageHasItsSection(t *testing.T) {
	w := &watchdog{conn: &connection{cfg: &config.Config{}}, suspected: true}
	for _, c := range []struct {
		err  error
		want health.Section
	}{
		{errors.New("the connections to PostgreSQL ended"), ""},
		{unfitBy([]preflight.Problem{{Text: "fsync is off", Fatal: true}}, preflight.Stops), health.ServerNotFit},
		{&catalog.ForeignStandbysError{Value: "other"}, health.ServerNotFit},
		{w.checkSynchronous(observation{proved: true}, nil), health.ServerNotFit},
		{w.checkStandbys(observation{standbys: 1}), health.ServerNotFit},
		{fmt.Errorf("%w at db1:5432 belongs to region r2", pgserver.ErrForeignServer), health.ForeignServer},
		{foreignTables("app", false), health.ForeignTables},
		{foreignTables("app", true), health.ForeignTables},
	} {
		wrapped := fmt.Errorf("set up: %w", errors.Join(c.err, errors.New("close the fence")))
		if got := sectionOf(wrapped); got != c.want {
			t.Errorf("%v: the section is %q, want %q", c.err, got, c.want)
		}
	}
}
