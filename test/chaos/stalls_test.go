package chaos

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/skip"
)

var everyStall = flag.Bool("chaos.stalls", false, "TestStalls: stop every process of the server in turn, use the default stall_timeout, and require that writes go on within it")

// victim is the region that stalls, as the leader or as a follower. Its server and its sidecar have volumes of their own.
const victim = "r1"

// stall is a fault that lasts until it is mended, while the sidecar runs and answers.
type stall struct {
	name   string
	inject func(ctx context.Context, s *stalls) (mend func() error, err error)
	says   string // a part of the victim's HEALTH, which must come; empty: the region may work on
}

const (
	saysNoFlush        = "has flushed no commit"
	saysNoLogin        = "has accepted no new connection"
	saysNoConfirmation = "to a confirmation"
	saysNoLogDisk      = "the disk of its log or data_dir has completed no flush"
)

var (
	frozenServer = stall{"the server's file system is frozen", func(_ context.Context, s *stalls) (func() error, error) { return s.server.freeze() }, saysNoFlush}
	frozenLog    = stall{"the sidecar's file system is frozen", func(_ context.Context, s *stalls) (func() error, error) { return s.log.freeze() }, saysNoLogDisk}
	slowServer   = stall{"the server's file system is very slow", func(_ context.Context, s *stalls) (func() error, error) { return s.server.slowDown(s.timeout) }, "the region is stalled"}
	slowLog      = stall{"the sidecar's file system is very slow", func(_ context.Context, s *stalls) (func() error, error) { return s.log.slowDown(s.timeout) }, saysNoLogDisk}
	mute         = stall{name: "the region receives and cannot send", inject: silenceVictim(true)}
	deaf         = stall{name: "the region sends and cannot receive", inject: silenceVictim(false)}
)

// stopped stops one process of the server. It is named by its application_name or else by its backend_type.
func stopped(process string) stall {
	says := map[string]string{"postmaster": saysNoLogin, "quorate": saysNoConfirmation, "quorate vetting": saysNoConfirmation}[process]
	return stall{fmt.Sprintf("process %q is stopped", process), func(ctx context.Context, s *stalls) (func() error, error) { return s.stop(ctx, victim, process) }, says}
}

func silenceVictim(outward bool) func(context.Context, *stalls) (func() error, error) {
	return func(ctx context.Context, s *stalls) (func() error, error) {
		var errs []error
		for _, other := range s.without(victim) {
			from, to := other, victim
			if outward {
				from, to = to, from
			}
			errs = append(errs, s.Silence(ctx, from, to))
		}
		return func() error { return s.Heal(ctx, victim) }, errors.Join(errs...)
	}
}

// stalls is a run with these faults.
type stalls struct {
	*run
	timeout     time.Duration // stall_timeout
	server, log *volume
}

// TestStalls has one region stall in many ways, under the suite's load. New clients must write while the fault lasts, and
// all promises must hold afterwards. Only -chaos.stalls bounds the pause closely, because that needs an idle machine.
func TestStalls(t *testing.T) {
	t.Parallel()
	postgrestest.SkipIfShort(t)
	if os.Getuid() != 0 {
		skip.Because(t, skip.NoRoot, "only root can mount and freeze a file system")
	}
	s := &stalls{timeout: 15 * time.Second}
	o := options()
	o.Regions = 3
	if !*everyStall {
		s.timeout = 4500 * time.Millisecond
		o.Settings["stall_timeout"] = s.timeout.String()
	}
	s.run = startUnderFaults(t, o)
	if s.brief = true; !*everyStall {
		s.rest = 200 * time.Millisecond // the run mostly waits
	}
	defer s.report()
	dirs := s.Region(victim).DataDirs
	s.KillNow(victim, sandbox.Both)
	s.server, s.log = moveToVolume(t, dirs["postgres"]), moveToVolume(t, dirs["sidecar"])
	s.StartAgain(victim)
	s.prepare()
	s.Exec(s.Leader(), "CREATE TABLE newcomers (id bigint PRIMARY KEY)")

	asLeader := []stall{frozenServer, frozenLog, slowServer, stopped("postmaster"), stopped("quorate"), mute}
	asFollower := []stall{frozenServer, frozenLog}
	if *everyStall {
		asLeader = []stall{frozenServer, frozenLog, slowServer, slowLog, mute, deaf, stopped("postmaster")}
		for _, process := range s.processes() {
			asLeader = append(asLeader, stopped(process))
		}
		asFollower = asLeader
	}
	var steps []func(context.Context) error
	add := func(name string, step func(context.Context) error) {
		if strings.Contains(name, *only) {
			steps = append(steps, func(ctx context.Context) error {
				s.note("%s", name)
				if err := step(ctx); err != nil {
					return fmt.Errorf("%s: %w; %s", name, err, s.states(ctx))
				}
				s.mu.Lock()
				defer s.mu.Unlock()
				s.faults[name]++
				return nil
			})
		}
	}
	for _, f := range asLeader {
		add("leader: "+f.name, func(ctx context.Context) error { return s.play(ctx, f, true) })
	}
	for _, f := range asFollower {
		add("follower: "+f.name, func(ctx context.Context) error { return s.play(ctx, f, false) })
	}
	add("all regions stall", s.stallAll)
	if len(steps) == 0 {
		t.Fatalf("no stall has %q in its name", *only)
	}
	const stepsPerRound = 9 // a round has a time limit
	for some := range slices.Chunk(steps, stepsPerRound) {
		kept := s.roundWith(uint64(s.rounds), func(ctx context.Context, _ time.Time) bool {
			for _, step := range some {
				if err := step(ctx); err != nil {
					s.violate("%v", err)
					return false
				}
			}
			return true
		})
		if !kept || !s.resetAll(t.Context()) {
			return
		}
	}
}

const processName = "coalesce(nullif(application_name, ''), backend_type)"

// processes names the children of the victim's postmaster that last, and a client.
func (s *stalls) processes() []string {
	s.Eventually(*within, "all regions are well", s.well)
	time.Sleep(3 * time.Second)
	names, err := ask[[]string](s.run, victim, `SELECT array_agg(DISTINCT `+processName+`) FROM pg_stat_activity
		WHERE backend_start < now() - interval '3 s' AND backend_type <> 'autovacuum worker'`)
	if err != nil {
		s.t.Fatal(err)
	}
	return append(names, applicationName)
}

func (s *stalls) stop(ctx context.Context, region, process string) (resume func() error, err error) {
	pid := s.Region(region).PostgresPID
	if process != "postmaster" {
		err = s.eventually(ctx, *within, func(ctx context.Context) error {
			return s.beside(ctx, region, `SELECT pid FROM pg_stat_activity WHERE `+processName+` = '`+process+`' ORDER BY random() LIMIT 1`, &pid)
		})
	}
	if err != nil || pid <= 0 {
		return nil, fmt.Errorf("%s has no such process: %w", region, err)
	}
	return func() error {
		_ = syscall.Kill(pid, syscall.SIGCONT) // an error: it has ended
		return nil
	}, syscall.Kill(pid, syscall.SIGSTOP)
}

// arrange waits until all regions are well, and the victim leads or does not. A former leader seems well until it
// learns from its successor's term that it needs a repair, so all must have applied a slot of the present term.
func (s *stalls) arrange(ctx context.Context, leads bool) error {
	var known string // the leader that has chosen slot
	var slot uint64
	return s.eventually(ctx, *within, func(ctx context.Context) error {
		if err := s.wellAt(ctx, slot); err != nil {
			return err
		}
		lead, to := s.Leader(), victim
		if lead != known {
			known, slot = lead, s.Region(lead).Chosen
			return fmt.Errorf("all regions have to apply slot %d", slot)
		}
		if (lead == victim) == leads {
			return nil
		}
		if !leads {
			to = s.other(victim, 0)
		}
		return errors.Join(s.handOver(ctx, lead, to), errors.New("leadership has to move"))
	})
}

func (s *stalls) play(ctx context.Context, f stall, leads bool) (err error) {
	if err := s.arrange(ctx, leads); err != nil {
		return err
	}
	mend, err := f.inject(ctx, s)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, mend()) }()
	begun := time.Now()
	if err := s.awaitNewcomer(ctx); err != nil {
		return err
	}
	for *everyStall && time.Since(begun) < s.timeout { // a stopped process may hold up others only later
		sleep(ctx, time.Second)
		if err := s.awaitNewcomer(ctx); err != nil {
			return err
		}
	}
	if f.says == "" {
		return nil
	}
	if err := s.awaitHealth(ctx, victim, f.says); err != nil {
		return err
	}
	if leads {
		s.Leader(s.without(victim)...)
		return s.awaitNewcomer(ctx)
	}
	// Three regions can lose one more without the victim's server, and none without its vote.
	want := 1
	if f.says == saysNoLogDisk {
		want = 0
	}
	return s.eventually(ctx, *within, func(context.Context) error { return s.wantMayFail(want) })
}

func (s *stalls) awaitHealth(ctx context.Context, region, says string) error {
	return s.eventually(ctx, *within, func(context.Context) error {
		r := s.Region(region)
		// After a while the sidecar gives up its sessions with such a server, and HEALTH says that it cannot connect.
		disconnected := says == saysNoLogin && strings.HasPrefix(r.State, "stopped") &&
			(strings.Contains(r.Health, "does not answer a login") || strings.Contains(r.Health, "connect to PostgreSQL"))
		if r.Healthy || !disconnected && !strings.Contains(r.Health, says) {
			return fmt.Errorf("the HEALTH of %s does not say %q", region, says)
		}
		return nil
	})
}

func (s *stalls) wantMayFail(want int) error {
	got, err := s.mayFail()
	if err == nil && got != want {
		err = fmt.Errorf("doctor says that %d more regions may fail, not %d", got, want)
	}
	return err
}

// awaitNewcomer returns when a new client of another region's gateway has committed. A client begins twice a second.
func (s *stalls) awaitNewcomer(ctx context.Context) error {
	bound := *within
	if *everyStall {
		bound = s.timeout
	}
	begun, dsn := time.Now(), s.gateway(s.other(victim, 0), "gateway", "")
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	committed := make(chan struct{}, 1)
	for {
		clients.Go(func() {
			conn, err := connect(ctx, dsn, nil)
			if err != nil {
				return
			}
			defer conn.Close(ctx)
			if _, err := conn.Exec(ctx, "INSERT INTO newcomers VALUES ($1)", s.values.Add(1)); err == nil {
				select {
				case committed <- struct{}{}:
				default:
				}
			}
		})
		select {
		case <-committed:
			if pause := time.Since(begun); pause > time.Second {
				s.note("a new client has committed after %v", pause.Round(100*time.Millisecond))
			}
			return nil
		case <-ctx.Done():
			return fmt.Errorf("no new client has committed within %v", bound)
		case <-time.After(500 * time.Millisecond):
		}
	}
}

// stallAll stops the walsender in every region. No region is better than the leader, which must stay.
func (s *stalls) stallAll(ctx context.Context) (err error) {
	if err := s.arrange(ctx, false); err != nil {
		return err
	}
	lead := s.Leader()
	for _, regions := range [][]string{s.without(lead), {lead}} {
		for _, region := range regions {
			resume, failed := s.stop(ctx, region, "quorate")
			if failed != nil {
				return failed
			}
			defer func() { err = errors.Join(err, resume()) }()
		}
		for _, region := range regions {
			if err := s.awaitHealth(ctx, region, saysNoConfirmation); err != nil {
				return err
			}
		}
	}
	sleep(ctx, s.timeout/3)
	log, err := os.ReadFile(s.Region(lead).LogDir + "/quorate.log")
	if err != nil {
		return err
	}
	// On an overloaded machine a leader may lose its lease, which is another matter.
	for line := range strings.Lines(string(log[max(0, strings.LastIndex(string(log), "region is stalled")):])) {
		if strings.Contains(line, "stepped down") && strings.Contains(line, saysNoConfirmation) {
			return fmt.Errorf("%s gave way to a region that is no better: %s", lead, line)
		}
	}
	return nil
}
