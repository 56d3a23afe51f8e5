package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/replication/catalog"
	"quorate/sidecar/checks/doubt"
)

// safeguardKinds are ordinary acts that a single server survives, and that a safeguard might answer with an outage.
var safeguardKinds = append([]kind{
	{"slots dropped", 3, both, loseSlots},
	{"idle sessions ended", 2, both, endSessions(`state = 'idle'`)},
	{"sessions of the sidecar ended", 2, both, endSessions(`starts_with(application_name, '` + catalog.ApplicationName + `')`)},
	{"a limit on the WAL of slots", 1, both, limitSlots},
}, ofLeadersOnly...)

// ofLeadersOnly need a region that takes writes.
var ofLeadersOnly = []kind{
	{"a commit that cannot be captured", 2, []role{leader}, commitUncapturable},
	{"a transaction is open after a failover", 1, []role{leader}, openAfterFailover},
}

// safeguardTables are written by these faults alone.
var safeguardTables = []string{`CREATE SCHEMA nemesis`, `CREATE TABLE nemesis.upload (content varbit)`, `CREATE TABLE nemesis.batch (id int)`}

// linger has a fault last until the cluster has come back from the round's other faults.
func (r *run) linger(mend func(context.Context) error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lingering = append(r.lingering, mend)
}

// endLingering waits until every region has a database again, and then ends the faults that linger.
func (r *run) endLingering(ctx context.Context) bool {
	mends := r.lingering
	if r.lingering = nil; len(mends) == 0 {
		return true
	}
	err := r.eventually(ctx, 2**within, r.allFollow)
	for _, mend := range mends {
		err = errors.Join(err, r.eventually(ctx, *within, mend))
	}
	if err != nil {
		r.fail("redundancy does not return beside the faults that linger: %v; %s", err, r.states(ctx))
	}
	return err == nil
}

// allFollow returns an error unless every database follows or leads.
func (r *run) allFollow(ctx context.Context) error {
	regions := r.databases(ctx)
	if i := slices.IndexFunc(regions, func(s sandbox.RegionStatus) bool { return s.State != "following" && s.State != "leading" }); i >= 0 {
		return fmt.Errorf("%s is %s", regions[i].Region, regions[i].State)
	}
	return nil
}

// loseSlots drops a region's replication slots while its sidecar is down, as a job against inactive slots does. The
// server then goes on, or is restarted if it followed, or is restarted in any case. A restarted one may have been restored,
// for all that its sidecar knows. So in all regions at once, these three need an election, an adoption, and an operator.
func loseSlots(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	restarts := [...]bool{false, !doubt.New(r.Region(region).DataDirs["sidecar"]).HasLed(), true}[f.n/13%3]
	if err := r.Kill(ctx, region, sandbox.Sidecar); err != nil {
		return r.startRegion(region), err
	}
	r.copies.expect(region, slotDropped)
	err := r.eventually(ctx, 2*time.Second, func(ctx context.Context) error { // until the server has seen the end of the streams
		return r.maintenance(ctx, region, `SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots`, new(int))
	})
	if err == nil && restarts {
		err = r.Kill(ctx, region, sandbox.Postgres)
	}
	_ = r.StartRegion(ctx, region) // an error: another fault has struck it meanwhile
	return r.startRegion(region), err
}

// endSessions terminates some sessions of a server, and does it again after a second.
func endSessions(which string) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		region := r.regionOf(ctx, f)
		defer r.noteInterruption()
		end := func() error {
			return r.maintenance(ctx, region, `SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE application_name <> 'nemesis' AND `+which, new(int))
		}
		if err := end(); err != nil {
			return nil, err
		}
		sleep(ctx, time.Second)
		_ = end() // an error: another fault has struck the server
		return nil, nil
	}
}

// limitSlots sets max_slot_wal_keep_size far above what any slot keeps.
func limitSlots(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	alter := func(ctx context.Context, how string) error {
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		if err := r.execBeside(ctx, region, "ALTER SYSTEM "+how); err != nil {
			return err
		}
		return r.execBeside(ctx, region, `SELECT pg_reload_conf()`)
	}
	r.linger(func(ctx context.Context) error { return alter(ctx, `RESET max_slot_wal_keep_size`) })
	return nil, alter(ctx, `SET max_slot_wal_keep_size = '100GB'`)
}

// storeUnsendable writes a row whose text exceeds 1 GiB. A string of bits is the smallest, and compresses well.
const storeUnsendable = `DO $$ DECLARE v varbit := 0::bit(67108872); BEGIN
	FOR i IN 1..4 LOOP v := v || v; END LOOP; INSERT INTO nemesis.upload VALUES (v); END $$`

// commitUncapturable commits that row in the leader.
func commitUncapturable(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region := r.regionOf(ctx, f)
	conn, err := connect(ctx, r.DSN(region), nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	ctx, cancel := context.WithTimeout(ctx, *within)
	defer cancel()
	if _, err := conn.Exec(ctx, "BEGIN; "+storeUnsendable); err != nil {
		return nil, err
	}
	r.copies.expect(region, uncapturable)
	r.linger(func(ctx context.Context) error { // an adoption keeps the row, which no check can read
		conn, err := r.mainLeader(ctx)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, `TRUNCATE nemesis.upload`)
		return err
	})
	_, err = conn.Exec(ctx, `COMMIT`)
	r.note("the commit that cannot be captured has ended in %s with: %v", region, err)
	return nil, nil
}

// openAfterFailover cuts the leader off, and has a batch job write on the successor and not commit. The former leader
// must get its repair all the same.
func openAfterFailover(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	former := r.regionOf(ctx, f)
	if err := r.Partition(ctx, former); err != nil {
		return r.heal(former), err
	}
	return r.heal(former), r.eventually(ctx, successorWithin, func(ctx context.Context) error {
		next := r.leading()
		if next == "" || next == former {
			return errors.New("no successor")
		}
		conn, err := pgx.Connect(ctx, r.DSN(next))
		if err != nil {
			return err
		}
		if _, err := conn.Exec(ctx, `BEGIN; INSERT INTO nemesis.batch VALUES (1)`); err != nil {
			conn.Close(ctx)
			return err
		}
		r.linger(func(ctx context.Context) error {
			_ = conn.Close(ctx) // an error: the sidecar has ended it
			return nil
		})
		return nil
	})
}
