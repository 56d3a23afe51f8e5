package differential

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// gated lets a session stop the build of an index on it, by holding an advisory lock.
const gated = `CREATE FUNCTION gated(v bigint) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN v; END $$`

// Each of these begins a transaction for which a concurrent command has to wait.
const (
	locks         = "BEGIN; LOCK ONLY future# IN SHARE MODE"
	writes        = "BEGIN; LOCK ONLY future# IN ROW EXCLUSIVE MODE"
	reads         = "BEGIN; LOCK ONLY future# IN ACCESS SHARE MODE"
	closesGate    = "BEGIN; DO 'BEGIN PERFORM pg_advisory_xact_lock(1); END'"
	keepsSnapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT"
)

const (
	createIndex = "CREATE {UNIQUE |}INDEX CONCURRENTLY {|built# }ON future# (v)"
	createGated = "CREATE {UNIQUE |}INDEX CONCURRENTLY {|built# }ON future# (public.gated(v))"
	reindex     = "REINDEX {INDEX CONCURRENTLY lookup#|TABLE CONCURRENTLY future#}"
	dropIndex   = "DROP INDEX CONCURRENTLY lookup#"
	detach      = "ALTER TABLE events# DETACH PARTITION past# CONCURRENTLY"
)

// phase is a place at which a concurrent command can end early.
type phase struct {
	command, when string
	sql           string
	// The command waits for each of these transactions in turn, and is in the phase when it waits for the last. Each
	// begins while the command waits for the one before, so that the command meets it only at its next wait.
	holds []string
	// If the command is to fail by itself, this statement runs before the last transaction ends.
	spoils string
}

func (ph phase) String() string { return ph.command + ", " + ph.when }

// duplicate gives two rows one value of a column that no other index has.
const duplicate = "UPDATE future# SET note = CASE WHEN id < 202 THEN 'twice' ELSE id::text END"

var phases = []phase{
	{"CREATE INDEX", "before it has the table", createIndex, []string{locks}, ""},
	{"CREATE INDEX", "before the build", createIndex, []string{writes}, ""},
	{"CREATE INDEX", "during the build", createGated, []string{closesGate}, ""},
	{"CREATE INDEX", "at a duplicate in the build", "CREATE UNIQUE INDEX CONCURRENTLY built# ON future# (note)", []string{writes}, duplicate},
	{"CREATE INDEX", "before the validation", createIndex, []string{writes, writes}, ""},
	{"CREATE INDEX", "after the validation", createIndex, []string{keepsSnapshot}, ""},
	{"REINDEX", "before it has the table", reindex, []string{locks}, ""},
	{"REINDEX", "before the build", reindex, []string{writes}, ""},
	{"REINDEX", "during the build", reindex, []string{closesGate}, ""},
	{"REINDEX", "before the validation", reindex, []string{writes, writes}, ""},
	{"REINDEX", "after the validation", reindex, []string{keepsSnapshot}, ""},
	{"REINDEX", "after the swap", reindex, []string{reads}, ""},
	{"REINDEX", "when the old index is dead", reindex, []string{reads, reads}, ""},
	{"DROP INDEX", "before it has the table", dropIndex, []string{locks}, ""},
	{"DROP INDEX", "when the index is invalid", dropIndex, []string{reads}, ""},
	{"DROP INDEX", "when the index is dead", dropIndex, []string{reads, reads}, ""},
	{"DETACH PARTITION", "before it has the table", detach, []string{"BEGIN; LOCK ONLY events# IN SHARE MODE"}, ""},
	{"DETACH PARTITION", "while it waits for the table's users", detach, []string{"BEGIN; LOCK ONLY events# IN ACCESS SHARE MODE"}, ""},
	{"DETACH PARTITION", "while it waits for the partition's users", detach, []string{"BEGIN; LOCK ONLY past# IN ACCESS SHARE MODE"}, ""},
	{"DETACH PARTITION", "in FINALIZE", "ALTER TABLE events# DETACH PARTITION past# FINALIZE", []string{keepsSnapshot}, ""},
}

// pendingDetach is the phase that FINALIZE has to follow.
var pendingDetach = phases[len(phases)-3]

// phasesInTry is how many phases a try goes through on new tables.
const phasesInTry = 10

// interruptions draws the turns of one try. Consecutive rounds go through all phases, each on a new family, where nothing
// can keep the command from reaching it. Further interruptions meet whatever the try has made of a family.
func interruptions(r *rand.Rand, round uint64) (all []func(*player)) {
	for i := range phasesInTry {
		// The step of 7 gives a try phases of different commands.
		f, ph := family(1+i), phases[(round*phasesInTry+uint64(i))*7%uint64(len(phases))]
		create, prepare := f.create(r), func(*player) {}
		if strings.HasSuffix(ph.sql, "FINALIZE") {
			prepare = interruption(r, f, pendingDetach, "pg_cancel_backend", true)
		}
		interrupt := interruption(r, f, ph, fill(r, "pg_{cancel|cancel|terminate}_backend"), true)
		all = append(all, func(p *player) {
			p.commitAll()
			p.migrator().run(create)
			prepare(p)
			interrupt(p)
		})
		for range r.IntN(7) {
			n, sql := r.IntN(sessions), f.upkeep(r)
			all = append(all, func(p *player) { p.session(n).run(sql) })
		}
		if r.IntN(3) == 0 {
			all = append(all, interruption(r, one(r, []family{0, f}), one(r, phases), fill(r, "{pg_cancel_backend|pg_terminate_backend|}"), false))
		}
	}
	return all
}

// interruption stops a command in a phase. There it calls a function with the command's process, or lets the command go on
// if it is given no function. Unless the tables are new, another session runs a statement during the stop.
func interruption(r *rand.Rand, f family, ph phase, function string, fresh bool) func(*player) {
	sql, meanwhile := f.fill(r, ph.sql), ""
	var holds []string
	for _, hold := range ph.holds {
		holds = append(holds, f.fill(r, hold))
	}
	if !fresh {
		meanwhile = f.upkeep(r)
	}
	if ph.spoils != "" {
		function, meanwhile = "", f.fill(r, ph.spoils)
	}
	return func(p *player) {
		p.commitAll()
		defer p.commitAll()
		s := p.migrator()
		if !fresh {
			s = p.named("runner", p.owner, "SET lock_timeout = 0")
		}
		pid := s.PgConn().PID()
		var command *running
		var holder *session
		for i, hold := range holds {
			previous := holder
			holder = p.named(fmt.Sprint("holder", i), p.owner, "SET lock_timeout = '5s'")
			held := holder.run(hold) == nil
			if previous != nil {
				previous.run("COMMIT")
			} else if held {
				command = s.begin(sql)
			} else {
				return
			}
			if !held || !p.await(command.ended, "SELECT $2::int = ANY (pg_blocking_pids($1))", pid, holder.PgConn().PID()) {
				command.finish()
				return
			}
		}
		p.tally.reached[ph.String()]++
		p.tell("the command waits: %s", ph)
		if meanwhile != "" {
			p.named("bystander", p.owner, "").run(meanwhile)
		}
		if function == "" {
			holder.run("COMMIT")
		} else if _, err := p.observer(p.leader).Exec(p.t.Context(), "SELECT "+function+"($1)", pid); err != nil {
			p.t.Fatal(err)
		}
		command.finish()
		if function == "pg_terminate_backend" {
			s.Close(p.t.Context())
		}
	}
}
