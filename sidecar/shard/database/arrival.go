package database

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver/purpose"
)

const (
	// unansweredFile, in data_dir, lists the databases of Arrivals, each as its OID and its name.
	unansweredFile = "unanswered-databases.json"
	// finishWithin bounds Arrival.Finish, which may have to wait for other creations.
	finishWithin = 10 * time.Minute
	// abandonWithin bounds the wait for the removal of a database whose creation has failed.
	abandonWithin = 5 * time.Second
)

// Arrival is a CREATE DATABASE that a gateway runs. Its commit is confirmed like that of a local database, so no other
// commit waits for it. The gateway holds back the answer until Finish has replicated the database.
//
// Until the log has the database, no commit in it is confirmed, because the vetting ends the sessions of direct
// connections first. So the database may be dropped if Finish is never reached, and unansweredFile tells the next
// connection to do that. That file lists only a database that the command is known to have made, because a direct
// connection may have taken the name first.
type Arrival struct {
	set     *Set
	name    string
	process uint32 // of the server, which runs the command
	term    paxosgroup.Ballot
	done    func() // see Set.expect
	once    sync.Once

	// The monitor guards these.
	present  *catalog.PresentDatabase // as of the last survey; nil: the command has not committed
	recorded bool                     // the first database lists it
}

func loadUnanswered(dataDir string, log *slog.Logger) *nameFile {
	l, err := loadNames(filepath.Join(dataDir, unansweredFile))
	if err != nil {
		log.Warn("cannot read the list of unfinished creations: their databases are kept", "file", l.path, "err", err)
	}
	return l
}

func unansweredKey(p catalog.PresentDatabase) string { return fmt.Sprint(p.OID, " ", p.Name) }

// ExpectCreation announces the CREATE DATABASE of a server process. It waits for another one of the same name. The
// result is nil if the database exists or stays local, or if this region does not lead. Otherwise the caller must call End.
func (s *Set) ExpectCreation(ctx context.Context, name string, process uint32) (*Arrival, error) {
	now := s.standing()
	if !now.Writable || s.IsLocal(name) {
		return nil, nil
	}
	a := &Arrival{set: s, name: name, process: process, term: now.Proposing}
	for announced := false; !announced; {
		if err := s.mu.Await(ctx, func() bool { return s.arrivals[name] == nil }); err != nil {
			return nil, refusal("55006", "Repeat the command.", "database %q is being created by another command", name)
		}
		if exists, err := s.exists(ctx, name); exists || err != nil { // the vetting must not take that database for the command's
			return nil, err
		}
		s.mu.Update(func() {
			if announced = s.arrivals[name] == nil; announced {
				s.arrivals[name] = a
			}
		})
	}
	a.done = s.expect(name)
	return a, nil
}

func (s *Set) exists(ctx context.Context, name string) (exists bool, err error) {
	first, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return false, err
	}
	defer pgsession.Close(first)
	err = first.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1::text::name)", name).Scan(&exists)
	return exists, err
}

// Finish follows the command's success. It returns when a majority has the database and clients can use it, or with a
// *pgconn.PgError.
func (a *Arrival) Finish() error {
	err := errors.New("its session has ended")
	a.once.Do(func() {
		ctx, cancel := context.WithTimeout(a.set.ended, finishWithin)
		defer cancel()
		err = a.replicate(ctx)
		a.end()
	})
	if err == nil {
		return nil
	}
	a.set.cfg.Logger.Warn("the creation of a database has failed", "database", a.name, "err", pgsession.RedactError(err))
	if refused, is := errors.AsType[*pgconn.PgError](err); is && refused.Hint != "" && !a.isRecorded() {
		return refused
	}
	return &pgconn.PgError{Code: "08007", Message: fmt.Sprintf("it is not known whether database %q was created", a.name), Detail: pgsession.RedactError(err).Error(),
		Hint: "Connect again. Either all regions have the database, or you can repeat the command."}
}

// End gives the database up, unless Finish was called.
func (a *Arrival) End() { a.once.Do(a.end) }

func (a *Arrival) isRecorded() bool {
	a.set.mu.Lock()
	defer a.set.mu.Unlock()
	return a.recorded
}

func (a *Arrival) replicate(ctx context.Context) error {
	s := a.set
	first, err := s.cfg.Server.Connect(ctx, purpose.Databases)
	if err != nil {
		return err
	}
	defer pgsession.Close(first)
	if err := s.drain(ctx, first, a.term); err != nil { // the command's COMMIT may not have waited for the vetting
		return err
	}
	s.mu.Lock()
	p := a.present
	s.mu.Unlock()
	if p == nil { // the vetting has dealt with it, as with that of a direct connection
		return s.requireFurther(a.name)
	}
	if p.Name == a.name && !s.unanswered.has(unansweredKey(*p)) { // the command's success shows whose it is
		if err := s.unanswered.add(unansweredKey(*p)); err != nil {
			return err
		}
	}
	unlock, err := s.lockLocal(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	record, image, err := s.packNew(ctx, first, *p)
	if err != nil {
		return err
	}
	if err := s.publish(ctx, first, record, image, &besideCommits{term: a.term, recorded: func() { a.recorded = true }}); err != nil {
		return err
	}
	return s.drain(ctx, first, a.term)
}

func (s *Set) requireFurther(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, further := s.named(name); !further {
		return errors.New("the sidecar has put it aside: see its log")
	}
	return nil
}

// end forgets the Arrival. If that leaves a database behind, it has the vetting drop it, or replicate it if it may be a direct connection's.
func (a *Arrival) end() {
	s := a.set
	defer a.done()
	var abandoned bool
	s.mu.Update(func() {
		abandoned = a.present != nil && !a.recorded
		if a.present != nil {
			s.due.census.Store(true)
		}
		delete(s.arrivals, a.name)
	})
	if !abandoned {
		return
	}
	ctx, cancel := context.WithTimeout(s.ended, abandonWithin)
	defer cancel()
	if first, err := s.cfg.Server.Connect(ctx, purpose.Databases); err == nil {
		defer pgsession.Close(first)
		_ = s.drain(ctx, first, a.term) // otherwise the name is taken for a little longer
	}
}

// belongsToArrival reports whether a database that is no further one is that of an Arrival. Only the vetting calls it.
func (s *Set) belongsToArrival(ctx context.Context, first *pgx.Conn, p catalog.PresentDatabase) (bool, error) {
	s.mu.Lock()
	for _, a := range s.arrivals {
		if a.present != nil && a.present.OID == p.OID {
			a.present = &p
			s.mu.Unlock()
			return true, nil
		}
	}
	a := s.arrivals[p.Name]
	waiting := a != nil && a.present == nil
	s.mu.Unlock()
	if !waiting || slices.Contains(s.due.known, p.OID) || s.unanswered.has(unansweredKey(p)) {
		return false, nil
	}
	// A direct connection may have taken the name first, and its COMMIT promises a replicated database.
	process, err := catalog.ProcessOf(ctx, first, p.Writer)
	if err != nil || process != 0 && process != a.process {
		return false, err
	}
	// A COMMIT that does not wait shows no process. Unless the command succeeds, the database then counts as a direct connection's.
	if process == a.process {
		if err := s.unanswered.add(unansweredKey(p)); err != nil {
			s.cfg.Logger.Warn("all commits wait for the creation of a database", "database", p.Name, "err", err)
			return false, nil
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a.present = &p
	return s.arrivals[p.Name] == a, nil
}

// dropUnanswered removes the databases of Arrivals that have ended without a record, and takes them out of the survey.
func (s *Set) dropUnanswered(ctx context.Context, first *catalog.Committed, v *survey) error {
	var unknown []catalog.PresentDatabase
	for _, p := range v.unknown {
		if !s.unanswered.has(unansweredKey(p)) {
			unknown = append(unknown, p)
			continue
		}
		s.cfg.Logger.Info("dropping a database whose creation was not finished", "database", p.Name)
		if err := s.discard(ctx, first, v, p); err != nil {
			return err
		}
	}
	v.unknown = unknown
	_ = s.unanswered.removeFunc(func(key string) bool { // the next survey tries again
		return !slices.ContainsFunc(v.Present, func(p catalog.PresentDatabase) bool { return unansweredKey(p) == key && !v.IsFurther(p.OID) })
	})
	return nil
}

// endEarlyClients terminates the sessions of direct connections with a database that the log does not have yet.
func (s *Set) endEarlyClients(ctx context.Context, first *pgx.Conn) error {
	var names []string
	s.mu.Lock()
	for _, a := range s.arrivals {
		if a.present != nil && !a.recorded {
			names = append(names, a.present.Name)
		}
	}
	s.mu.Unlock()
	for _, name := range names {
		if err := catalog.EndClients(ctx, first, name); err != nil {
			return err
		}
	}
	return nil
}
