package region

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
	"quorate/sidecar/status/outage"
	"quorate/tick"
)

// These intervals say how often the watchdog checks that the server answers, and that it still meets the
// requirements for the guarantees.
const (
	watchInterval = tick.Idle
	checkEvery    = 10 * time.Second
	// commitsEvery is how often, while clients commit, the watchdog checks only that COMMIT still waits.
	commitsEvery = 50 * time.Millisecond
)

const (
	// silentWithin is how long the server may show no sign of life.
	silentWithin = 2 * time.Second
	// answerWithin is how long the server may take to answer in any case.
	answerWithin = time.Minute
)

// watchdog ends the connection when the server does not answer, was restarted, or is no
// longer configured so that COMMIT waits for the sidecar and for nothing else.
func (c *connection) watchdog(ctx context.Context) error {
	w := &watchdog{
		conn:     c,
		watching: pgserver.PeriodicCheck{What: "watch the server", Within: pgserver.CheckWithin, Log: c.log},
		checking: pgserver.PeriodicCheck{What: "check the server's settings", Within: 10 * pgserver.CheckWithin, Log: c.log},
	}
	for checked := time.Now(); ; {
		var seen observation
		var err error
		if !c.watch.IsClosed() {
			err = c.watchCommits(ctx)
		}
		if err == nil && ctx.Err() == nil {
			if err := w.renew(ctx); err != nil {
				return endOf(ctx, err)
			}
			seen, err = w.observe(ctx)
		}
		if ctx.Err() != nil {
			return nil
		}
		if fault := w.checkSynchronous(seen, err); fault != nil {
			return w.stopWrites(ctx, fault)
		}
		if ended := w.watching.Outcome(c.watch, err); ended != nil {
			return fmt.Errorf("%s: %w", outage.ServerSilent, ended)
		}
		if err != nil {
			continue
		}
		if !seen.start.Equal(c.start) {
			return pgserver.ErrRestarted
		}
		if fault := cmp.Or(w.checkPublication(seen), w.checkStandbys(seen)); fault != nil {
			return w.stopWrites(ctx, fault)
		}
		w.setUnwatched(false)
		w.noteReload(seen)
		if time.Since(checked) > checkEvery-watchInterval/2 { // Ticks are not exactly apart.
			checked = time.Now()
			if err := w.checkSettings(ctx); err != nil {
				return endOf(ctx, err)
			}
		}
	}
}

// watchdog is what the checks remember from one round to the next.
type watchdog struct {
	conn               *connection
	watching, checking pgserver.PeriodicCheck
	backlog            backlog
	databases          string    // identifies the server's set of databases
	logins             int64     // how many sessions of clients the server has begun
	loadedAt           time.Time // the last reload that was announced
	suspected          bool      // the last round saw another standby with the sidecar's name
}

// renew replaces the watchdog's session if the server has ended it. Confirmations then wait for the next complete round.
func (w *watchdog) renew(ctx context.Context) error {
	c := w.conn
	if !pgsession.Ended(c.watch.PgConn()) {
		return nil
	}
	w.setUnwatched(true)
	w.loadedAt = time.Time{} // reloads may go unseen meanwhile
	return c.reopener.Renew(ctx, &c.watch, purpose.Watchdog, nil)
}

func (w *watchdog) setUnwatched(on bool) {
	c := w.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.region.unwatched != on {
		c.region.unwatched = on
		c.region.Confirm()
		c.mu.Notify()
	}
}

// Reloaded returns a channel for one receiver, which gets a token within a round of the watchdog after each reload of the server.
func (r *Region) Reloaded() <-chan struct{} { return r.reloaded }

// noteReload has the server's files read after each reload, before an edit can hide what the server has loaded.
func (w *watchdog) noteReload(seen observation) {
	if seen.loadedAt.Equal(w.loadedAt) {
		return
	}
	select {
	case w.conn.region.reloaded <- struct{}{}:
	default:
	}
	w.loadedAt = seen.loadedAt
}

// observation is the server's state in one round.
type observation struct {
	start       time.Time // when the postmaster started
	loadedAt    time.Time // when the server last loaded its configuration
	standbys    int       // the number of other standbys with the sidecar's name
	publication string
	synchronous bool // synchronous_standby_names names the sidecar
	proved      bool // a test commit had been seen to wait before the setting was read
}

// askState is the query that the watchdog runs twice a second. It reads the list of sessions once, and calls the
// functions behind PostgreSQL's views, whose joins would take most of its time.
const askState = `SELECT pg_postmaster_start_time(), pg_conf_load_time(), pg_current_wal_flush_lsn()::text,
	current_setting('synchronous_standby_names'), a.*, d.*,
		ARRAY(SELECT x FROM unnest($4::int8[]) x WHERE pg_visible_in_snapshot(x::text::xid8, quorate.own_snapshot())),
		` + pgserver.PublicationMark + `
	FROM (SELECT count(*) FILTER (WHERE application_name = $2 AND pid = ANY (senders) AND pid IS DISTINCT FROM ours) AS standbys,
			bool_or(pid = ours) IS TRUE AS sending, bool_or(wait_event = 'SyncRep') IS TRUE AS commit_waits, count(datid) AS sessions
		FROM pg_stat_get_activity(NULL), (SELECT ARRAY(SELECT pid FROM pg_stat_get_wal_senders() WHERE state <> 'startup'),
			(SELECT active_pid FROM pg_get_replication_slots() WHERE slot_name = $3) OFFSET 0) s (senders, ours)) a,
		(SELECT sum(oid::int8)::text AS databases, sum(pg_stat_get_db_sessions(oid)) AS logins FROM pg_database) d`

// observe asks the server, and passes on what other goroutines need of the answer.
func (w *watchdog) observe(ctx context.Context) (seen observation, err error) {
	c := w.conn
	ctx, cancel := c.whileAlive(ctx, silentWithin)
	defer cancel()
	var sessions int
	var logins int64
	var databases, standbyNames string
	var visible []uint64
	var sending, commitWaits bool
	var flushed entry.LSN
	asked := time.Now()
	seen.proved = c.synchronous()
	err = c.watch.QueryRow(ctx, askState,
		catalog.DefaultPublication, c.cfg.Postgres.ApplicationName, c.region.incarnationName(), c.region.inSuspense(time.UnixMicro(c.mark.Run)),
	).Scan(&seen.start, &seen.loadedAt, &flushed, &standbyNames, &seen.standbys, &sending, &commitWaits, &sessions, &databases, &logins,
		&visible, &seen.publication)
	if err != nil {
		return seen, whyEnded(ctx, err)
	}
	c.readOnly.loadedAt.Store(new(seen.loadedAt))
	c.server.NoteCommits(asked, commitWaits)
	w.noteBacklog(commitWaits, flushed)
	if sending {
		c.sending.Store(time.Now().UnixNano())
	}
	if logins > w.logins && w.logins != 0 {
		c.region.proofs.Note(liveness.Login, liveness.Passed)
	}
	w.logins = logins
	c.region.noteNotWaiting(visible)
	c.region.cpus.ShareWith(sessions)
	if databases != w.databases && w.databases != "" {
		select {
		case c.listChanged <- struct{}{}: // see guardOtherDatabases
		default:
		}
	}
	w.databases = databases
	seen.synchronous, err = catalog.NamesStandby(standbyNames, c.cfg.Postgres.ApplicationName)
	return seen, err
}

func (w *watchdog) noteBacklog(commitWaits bool, flushed entry.LSN) {
	c, now := w.conn, time.Now()
	c.mu.Lock()
	captured := c.ledger.Captured
	c.mu.Unlock()
	if problem, shown := w.backlog.observe(now, commitWaits, flushed, captured); shown {
		c.region.health.SetUntil(health.Waiting, now.Add(2*watchInterval), problem)
	}
}

// stopWrites closes all fences, because on a server with this fault COMMIT may not wait.
func (w *watchdog) stopWrites(ctx context.Context, fault error) error {
	return errors.Join(fault, w.conn.shards.CloseAll(ctx, w.conn.watch))
}

// checkSynchronous returns an error if the results of observe show that synchronous_standby_names was changed.
func (w *watchdog) checkSynchronous(seen observation, err error) error {
	_, foreign := errors.AsType[*catalog.ForeignStandbysError](err)
	if foreign || err == nil && seen.proved && !seen.synchronous {
		changed := errors.New("synchronous_standby_names was changed: commits no longer wait for a quorum of regions")
		return health.Explain(errors.Join(changed, err), health.ServerNotFit)
	}
	return nil
}

func (w *watchdog) checkPublication(seen observation) error {
	if seen.publication != w.conn.mark.Publication {
		return pgserver.ErrPublication // the next connection finds this too, and has the database replaced
	}
	return nil
}

// checkStandbys returns an error if another standby has the sidecar's name. It needs two rounds, because the first may see one of
// the sidecar's own streams that is starting or ending.
func (w *watchdog) checkStandbys(seen observation) error {
	again := w.suspected && seen.standbys > 0
	w.suspected = seen.standbys > 0
	if again {
		return health.Explain(fmt.Errorf("another standby is named %q and confirms commits instead of the sidecar: stop it, and reject it in pg_hba.conf",
			w.conn.cfg.Postgres.ApplicationName), health.ServerNotFit)
	}
	return nil
}

// checkSettings runs the checks of quorate check that concern the server.
func (w *watchdog) checkSettings(ctx context.Context) error {
	c := w.conn
	checkCtx, cancel := c.whileAlive(ctx, pgserver.CheckWithin)
	defer cancel()
	options := c.checkOptions()
	options.ServerOnly = true
	problems, err := c.server.Problems(checkCtx, c.watch, options)
	if ctx.Err() != nil {
		return nil
	}
	if err != nil {
		return w.checking.Outcome(c.watch, whyEnded(checkCtx, err))
	}
	w.checking.Succeeded()
	if unfit := unfitBy(problems, preflight.Stops); unfit != nil {
		return w.stopWrites(ctx, unfit)
	}
	c.noteProblems(problems)
	return nil
}

// watchCommits returns when the next round is due: at the tick or, while clients commit, as soon as
// synchronous_standby_names is found changed.
func (c *connection) watchCommits(ctx context.Context) error {
	round, cancel := context.WithTimeout(ctx, tick.Until(watchInterval))
	defer cancel()
	for checked := time.Now(); ; {
		committed := func() bool { return c.region.database.synchronous && c.ledger.LastCommit.After(checked) }
		if c.mu.Await(round, committed) != nil || tick.Wait(round, commitsEvery) != nil || round.Err() != nil {
			return nil
		}
		checked = time.Now()
		queryCtx, cancel := c.whileAlive(ctx, silentWithin)
		synchronous, err := catalog.IsSynchronous(queryCtx, c.watch, c.cfg.Postgres.ApplicationName)
		err = whyEnded(queryCtx, err)
		cancel()
		var foreign *catalog.ForeignStandbysError
		if !synchronous && (err == nil || errors.As(err, &foreign)) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// whileAlive returns a context for a query of the watchdog. It ends when the server has shown no sign of life for
// silent: no answer, no transaction of a client, and no work on the query. Where hundreds of processes, its own or
// others, keep the processors busy, a query can take much longer than silent. To take the leadership away would
// end the clients' sessions, and only add the work of their new ones.
func (c *connection) whileAlive(ctx context.Context, silent time.Duration) (context.Context, context.CancelFunc) {
	process, seen := pgserver.ProcessOf(c.watch.PgConn().PID()), time.Now()
	return pgserver.WhileAlive(ctx, silent, answerWithin, func() bool {
		c.mu.Lock()
		commits := c.ledger.LastCommit.After(seen)
		c.mu.Unlock()
		seen = time.Now()
		return process.AtWork() || commits
	})
}

// whyEnded returns the reason why ctx has ended if err only says that it has.
func whyEnded(ctx context.Context, err error) error {
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return context.Cause(ctx)
	}
	return err
}

// tryLoginEvery is how often a region finds out whether it could connect again.
const tryLoginEvery = 30 * time.Second

// risks are the faults of the server with which the region goes on working.
type risks struct {
	settings []health.Problem
	login    []health.Problem
}

// checkOptions returns the options for a region in service, in which guardOtherDatabases checks the other databases.
func (c *connection) checkOptions() preflight.CheckOptions {
	return preflight.CheckOptions{ReplicationSlot: c.region.incarnationName(), Guarded: true, InService: true}
}

// checkServer returns an error if the connection cannot begin with the server as it is.
func (c *connection) checkServer(ctx context.Context) error {
	problems, err := c.server.Problems(ctx, c.ctl, c.checkOptions())
	if err != nil {
		return err
	}
	for _, p := range problems {
		if p.Effect() == preflight.Advises {
			c.warn(p)
		}
	}
	if unfit := unfitBy(problems, preflight.Looms); unfit != nil {
		return unfit
	}
	c.noteProblems(problems)
	return nil
}

// unfitBy returns an error with the problems whose effect is least or worse.
func unfitBy(problems []preflight.Problem, least preflight.Effect) error {
	var errs []error
	for _, p := range problems {
		if p.Effect() >= least {
			errs = append(errs, &pgserver.UnfitError{Problem: p})
		}
	}
	return errors.Join(errs...)
}

// noteProblems shows in HEALTH the server's problems that belong there. None of them stops the region.
func (c *connection) noteProblems(problems []preflight.Problem) {
	var found []health.Problem
	var notWaiting string
	for _, p := range problems {
		switch {
		case p.Name == preflight.ProblemNotWaiting:
			notWaiting = p.String()
		case p.Effect() == preflight.Endangers:
			found = append(found, health.Of(p.String(), p.SQL()))
		case p.Effect() == preflight.Looms:
			found = append(found, health.Of("the region will stop at its next connection to PostgreSQL: "+p.String(), p.SQL()))
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.region.notWaiting.settings, c.risks.settings = notWaiting, found
	c.showRisks()
}

// tryLogins notices that the server would not let the sidecar in again. The sessions that are open go on meanwhile.
func (c *connection) tryLogins(ctx context.Context) error {
	for tick.Wait(ctx, tryLoginEvery) == nil {
		attempt, cancel := context.WithTimeout(ctx, tryLoginEvery)
		refusal := c.server.LoginRefusal(attempt)
		cancel()
		c.mu.Lock()
		if c.risks.login = nil; refusal != nil {
			c.risks.login = []health.Problem{health.Of("the region will stop at its next connection to PostgreSQL, which refuses the sidecar: "+refusal.Message,
				cmp.Or(pgserver.LockoutFix(refusal), health.CheckServer))}
		}
		c.showRisks()
		c.mu.Unlock()
	}
	return nil
}

// showRisks puts the risks into HEALTH, and logs the new ones. The caller holds mu.
func (c *connection) showRisks() {
	all := slices.Concat(c.risks.settings, c.risks.login)
	before := c.region.health.Set(health.ServerAtRisk, all...)
	for _, p := range all {
		if !slices.Contains(before, p) {
			c.log.Warn("the region goes on, but campaigns last", "problem", p.Text)
		}
	}
	c.shards.SetAtRisk(len(all) > 0)
}

func (c *connection) warn(p preflight.Problem) {
	c.log.Warn("PostgreSQL setting needs attention", "problem", p.String())
}

// Examiner reads what decides whether a server may lead and give copies. See package profile.
type Examiner interface {
	// Examine is called whenever the region has connected to its database, before it takes any role.
	Examine(ctx context.Context, conn *pgx.Conn) error
	// ObstacleElsewhere is database.Config.ObstacleElsewhere.
	ObstacleElsewhere(context.Context, preflight.Newcomer) (region string, _ *preflight.Obstacle)
}

func (r *Region) obstacleElsewhere(ctx context.Context, n preflight.Newcomer) (region string, _ *preflight.Obstacle) {
	if r.examiner == nil {
		return "", nil
	}
	return r.examiner.ObstacleElsewhere(ctx, n)
}

// Connected reports whether the region works with its database now.
func (r *Region) Connected() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conn != nil
}

func (c *connection) examine(ctx context.Context) error {
	if c.region.examiner == nil {
		return nil
	}
	return c.region.examiner.Examine(ctx, c.ctl)
}
