package pgserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/snapshot"
)

const (
	// programsProbeWithin bounds a probe. It is long because the machine may be busy.
	programsProbeWithin = time.Minute
	// programsEvery is the interval at which WatchPrograms looks for a new start of the server, or new programs.
	programsEvery = 15 * time.Second
)

// programsProbe is one run of snapshot.ProbePrograms.
type programsProbe struct {
	dir     string
	tried   string         // see describePrograms
	earlier *ProgramsError // of the same programs; it stands until this probe has a verdict

	done  chan struct{} // closed when the rest is set
	err   error         // a *ProgramsError if it is a verdict
	ended time.Time
}

// programsProbes has the last probe for each server, by the connection string of its maintenance database.
var programsProbes = struct {
	sync.Mutex
	last map[string]*programsProbe
}{last: map[string]*programsProbe{}}

// endedInError reports whether the probe has ended, and has not passed.
func (p *programsProbe) endedInError() bool {
	select {
	case <-p.done:
		return p.err != nil
	default:
		return false
	}
}

// inconclusive reports whether the probe has ended without a verdict.
func (p *programsProbe) inconclusive() bool {
	return p.endedInError() && !errors.As(p.err, new(*ProgramsError))
}

// due reports whether the same programs need another probe. A failure is repeated too, because pg_dump has the same exit
// status when somebody has ended its session, and the region can get no copy while that verdict stands.
func (p *programsProbe) due() bool {
	return p.endedInError() && (p.inconclusive() || time.Since(p.ended) >= programsEvery)
}

// describePrograms returns a text that changes when the server starts or the programs in dir are
// replaced, and the server's version number.
func describePrograms(ctx context.Context, conn *pgx.Conn, dir string) (text string, version int, _ error) {
	var started time.Time
	if err := conn.QueryRow(ctx, "SELECT pg_postmaster_start_time(), current_setting('server_version_num')::int").Scan(&started, &version); err != nil {
		return "", 0, fmt.Errorf("read the server's start time: %w", err)
	}
	text = fmt.Sprintln(started.UnixMicro(), dir)
	for _, name := range []string{"pg_dump", "pg_restore"} {
		if file, err := os.Stat(filepath.Join(dir, name)); err == nil { // the probe reports one that is missing
			text += fmt.Sprintln(name, file.Size(), file.ModTime().UnixNano())
		}
	}
	return text, version, nil
}

// probePrograms finds the programs and returns their probe, which may still run. It begins one unless
// these programs have passed since the server started, or have just failed. The probe outlasts ctx, because the next
// caller needs it too.
func (db *Server) probePrograms(ctx context.Context) (*programsProbe, error) {
	probe, version := &programsProbe{done: make(chan struct{})}, 0
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) (err error) {
		if probe.dir, err = Programs(ctx, conn, db.cfg.Postgres); err == nil {
			probe.tried, version, err = describePrograms(ctx, conn, probe.dir)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	server := WithDatabase(db.superuserDSN, maintenanceDatabase)
	programsProbes.Lock()
	defer programsProbes.Unlock()
	if last := programsProbes.last[server]; last != nil && last.tried == probe.tried {
		if !last.due() {
			return last, nil
		}
		probe.earlier, _ = errors.AsType[*ProgramsError](last.err)
	}
	programsProbes.last[server] = probe
	go func() {
		defer close(probe.done)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), programsProbeWithin)
		defer cancel()
		probe.err = snapshot.ProbePrograms(ctx, probe.dir, server, version)
		if errors.Is(probe.err, snapshot.ErrPrograms) {
			probe.err = &ProgramsError{fmt.Sprintf("probe dump_programs fails in %s (%v; see docs/internals/postgresql.md)", probe.dir, probe.err), version / 10000}
		} else if probe.err != nil && probe.earlier != nil {
			probe.err = probe.earlier
		}
		probe.ended = time.Now()
	}()
	return probe, nil
}

// TryPrograms waits for the verdict on the programs. It returns a *ProgramsError if they are missing
// or fail their probe, and another error if they could not be tried.
func (db *Server) TryPrograms(ctx context.Context) error {
	_, err := db.tryPrograms(ctx)
	return err
}

// tryPrograms also returns the probe, if one has ended.
func (db *Server) tryPrograms(ctx context.Context) (*programsProbe, error) {
	probe, err := db.probePrograms(ctx)
	if err != nil {
		return nil, err
	}
	select {
	case <-probe.done:
		return probe, probe.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// WatchPrograms tries the programs at once, and again after the server has started, they were
// replaced or they have failed, until ctx ends. report gets each verdict, with empty texts if the programs serve.
func (db *Server) WatchPrograms(ctx context.Context, report func(problem, fix string)) {
	var last *programsProbe
	for {
		if last == nil || last.due() || db.programsChanged(ctx, last) {
			probe, err := db.tryPrograms(ctx)
			if failed, ok := errors.AsType[*ProgramsError](err); ok {
				report("this region can neither be seeded nor seed others: "+failed.Problem, failed.Fix())
			} else if err == nil {
				report("", "")
			} else if probe != nil && (last == nil || !last.inconclusive()) {
				db.log.Info("pg_dump and pg_restore could not be tried, retrying", "err", err)
			}
			last = probe
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(programsEvery):
		}
	}
}

// programsChanged runs no program, and reports false while the server cannot be asked.
func (db *Server) programsChanged(ctx context.Context, since *programsProbe) bool {
	var now string
	err := db.withMaintenance(ctx, func(conn *pgx.Conn) (err error) {
		now, _, err = describePrograms(ctx, conn, since.dir)
		return err
	})
	return err == nil && now != since.tried
}
