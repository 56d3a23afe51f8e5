package preflight

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Effect is what a problem means for a region that is in service. A fatal problem keeps a new region from
// beginning in any case. But configuration management changes all servers at once, so whatever stops one region in
// service stops them all.
type Effect uint8

// The effects, from the mildest to the worst.
const (
	Advises   Effect = iota // quorate check and paxosctl doctor mention it
	Endangers               // the region goes on and can connect again, but may fail later; HEALTH says so, and the region campaigns last
	Looms                   // the same, but the region cannot connect again
	Stops                   // an acknowledgement could be false, so the region takes no writes from now on
)

// problemAfterRestart names the warning that the server will be unfit after its next restart.
const problemAfterRestart = "after_restart"

// effects lists the checks whose failure cannot make an acknowledgement false.
var effects = map[string]Effect{
	// An invalidated replication slot confirms nothing, and its database is replaced.
	"max_slot_wal_keep_size":        Endangers,
	"idle_replication_slot_timeout": Endangers,
	// A region in service has what its stream and its replay need. The rest is for copies.
	"max_wal_senders":       Endangers,
	"max_replication_slots": Endangers,
	"replication_origins":   Endangers,

	problemAfterRestart:       Endangers,
	"output_plugin_libraries": Looms, // a running stream has loaded its plugin
}

// Effect returns what the problem means for a region in service.
func (p Problem) Effect() Effect {
	if effect, listed := effects[p.Name]; listed {
		return effect
	}
	if p.Fatal {
		return Stops
	}
	return Advises
}

// InService returns the problem as it concerns a region in service: it is fatal only if the region cannot connect with it.
func (p Problem) InService() Problem {
	p.Fatal = p.Effect() >= Looms
	return p
}

// checkAfterRestart finds values in the server's files that are not in force yet, and that will stop the region when they are.
// The restart may come weeks later, and then in all regions.
func checkAfterRestart(ctx context.Context, conn *pgx.Conn, settings map[string]serverSetting, add addProblem) error {
	var names, values []string
	for _, want := range requiredSettings {
		if have := settings[want.name]; have.restart && !have.byArgs && have.value == want.value {
			names, values = append(names, want.name), append(values, want.value)
		}
	}
	if names == nil {
		return nil
	}
	rows, _ := conn.Query(ctx, `WITH files AS MATERIALIZED (SELECT lower(name) AS name, lower(setting) AS setting, seqno FROM pg_file_settings)
		SELECT name, wanted, coming FROM (
			SELECT w.name, w.wanted, coalesce((SELECT f.setting FROM files f WHERE f.name = w.name ORDER BY f.seqno DESC LIMIT 1), s.boot_val) AS coming
			FROM unnest($1::text[], $2::text[]) w (name, wanted) JOIN pg_settings s USING (name)) s
		WHERE coming <> wanted ORDER BY name`, names, values)
	var name, wanted, coming string
	_, err := pgx.ForEachRow(rows, []any{&name, &wanted, &coming}, func() error {
		fix := fmt.Sprintf("ALTER SYSTEM SET %s = %s", name, wanted)
		if !systemCanBeAltered(settings) {
			fix = fmt.Sprintf("set %s = %s in postgresql.conf", name, wanted)
		}
		add(false, problemAfterRestart, fmt.Sprintf("%s will be %s after the server's next restart, and the region will then stop", name, coming), fix)
		return nil
	})
	return err
}
