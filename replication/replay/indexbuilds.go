package replay

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ahead"
	"quorate/replication/entry"
	"quorate/replication/indexmemory"
	"quorate/replication/pgsession"
)

// The functions below are replay's side of package ahead. Without Config.Builder, as in a restore, and during a
// repair, messages about builds mean nothing, and CREATE INDEX is run as any other command.

// buildEffects are what a schema change says about announced builds; see quorate.build_effects.
type buildEffects struct {
	Tag      string          `json:"tag"`
	Building []string        `json:"building"` // tokens of the builds that still ran on the leader
	Built    json.RawMessage `json:"built"`    // the command's own build
}

// unfinishedBuild ends an attempt that has met the command of a build which still runs here.
type unfinishedBuild struct{ token string }

func (*unfinishedBuild) Error() string { return "the index is still being built" }

// awaitBuild waits between two attempts.
func (s *Session) awaitBuild(ctx context.Context, token string) error {
	defer s.beginStep()()
	s.AbandonRunning("replay waits for an index, which may wait for it")
	return s.cfg.Builder.Await(ctx, token)
}

// noteBuilds keeps the leader's list of builds until the batch has committed.
func (a *applier) noteBuilds(content []byte) {
	if a.s.cfg.Builder != nil && a.touched == nil {
		a.s.announced = slices.Clone(content)
	}
}

// beginBuilds acts on the list that noteBuilds has kept. Afterwards writing to a table may run other functions than its plan knows.
func (s *Session) beginBuilds(ctx context.Context) error {
	if s.announced == nil {
		return nil
	}
	s.AbandonRunning("the leader builds an index concurrently") // the build waits for it, and its plans do not know the index
	s.cfg.Builder.Announce(ctx, s.announced)
	s.announced = nil
	return s.forgetPlans(ctx)
}

// EndBuilds ends all builds ahead, between two batches. Afterwards none of their indexes refuses a row.
func (s *Session) EndBuilds(ctx context.Context, why string) error {
	s.follows.Store(false)
	return s.cfg.Builder.EndAll(ctx, why)
}

// hideUnfinished precedes the first entries of another region after this one may have led. The indexes
// that its clients' failed builds have left exist only here: they could refuse these entries, and TRUNCATE
// would make them valid. So they go the way of a build ahead that was given up. Indexes that the log has in
// another state get that state again, and the temporary objects that a crash has left are dropped.
func (a *applier) hideUnfinished() error {
	if a.s.cfg.Builder == nil {
		return nil
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	if _, err := a.s.conn.Exec(a.ctx, "SELECT quorate.drop_orphans()"); err != nil {
		return fmt.Errorf("drop the temporary objects that a crash has left: %w", err)
	}
	var names, states []string
	// The states come first, because hiding renames the index by which a record is found.
	var builders string
	err := a.s.conn.QueryRow(a.ctx, "SELECT ARRAY(SELECT quorate.logged_states()::text), ARRAY(SELECT quorate.note_unfinished())::text").Scan(&states, &builders)
	if err == nil && builders != "{}" {
		err = a.s.endBuilders(a.ctx, builders)
	}
	if err == nil {
		err = a.s.conn.QueryRow(a.ctx, "SELECT ARRAY(SELECT quorate.hide_unfinished())").Scan(&names)
	}
	if err != nil {
		return fmt.Errorf("take the indexes of failed builds out of use: %w", err)
	}
	if len(names) > 0 {
		a.s.cfg.Builder.NoteLeftover()
		a.s.cfg.Logger.Info("dropping invalid indexes that only this region has: repeat their concurrent command on the leader", "indexes", names)
	}
	if a.touched != nil {
		return nil // A repair runs no command. The batch after it does.
	}
	for _, state := range states {
		if err := a.command("state of an index", a.s.cfg.Commands[entry.UnfinishedCommand], []byte(state)); err != nil {
			return err
		}
	}
	return nil
}

// buildersExitWithin is how long endBuilders waits for the sessions to exit.
const buildersExitWithin = 2 * time.Second

// endBuilders terminates the clients whose concurrent command has outlasted the term. pids is an SQL array.
func (s *Session) endBuilders(ctx context.Context, pids string) error {
	admin, err := s.adminConn(ctx)
	if err != nil {
		return err
	}
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	_, err = pgsession.Terminate(ctx, admin.PgConn(), pgsession.Termination{Reason: pgsession.ForIndexBuild, Caution: pgsession.Never, Wait: buildersExitWithin,
		Of: "SELECT unnest($1::int[]) AS pid", Args: []string{pids}})
	return err
}

// adoptIndex reports whether a build ahead has taken the place of a schema change. Otherwise it clears the way for
// the command, which must not meet the index of a build that has ended.
func (a *applier) adoptIndex(e *buildEffects) (adopted bool, err error) {
	b := a.s.cfg.Builder
	if a.touched != nil || !b.HasIndexes() {
		return false, nil
	}
	var built struct{ Token, Name string }
	if e.Built != nil {
		if err := json.Unmarshal(e.Built, &built); err != nil {
			return false, fmt.Errorf("read the build of a schema change: %w", err)
		}
	}
	state := b.State(built.Token)
	if state == ahead.Building {
		return false, &unfinishedBuild{built.Token}
	}
	if state == ahead.Complete {
		err := a.command("schema change", func(ctx context.Context, conn *pgx.Conn, content []byte) error {
			return conn.QueryRow(ctx, "SELECT quorate.adopt_index($1)", string(content)).Scan(&adopted)
		}, e.Built)
		if adopted || err != nil {
			return adopted, err
		}
		a.s.cfg.Logger.Warn("the index that was built ahead differs from the leader's: replay builds it again", "index", built.Name)
	}
	b.GiveUp("it has ended on the leader", func(token string) bool { return token == built.Token || !slices.Contains(e.Building, token) })
	// Only these commands follow dependencies, which an index keeps until it is dropped.
	if strings.HasPrefix(e.Tag, "ALTER ") || strings.HasPrefix(e.Tag, "DROP ") {
		return false, a.removeHidden("drop_hidden")
	}
	return false, a.removeHidden("retire_hidden")
}

// beforeTruncate ends the builds on tables that are emptied, because TRUNCATE makes every index valid.
func (a *applier) beforeTruncate(tables []*entry.Relation) error {
	b := a.s.cfg.Builder
	if a.touched != nil || !b.HasIndexes() {
		return nil
	}
	if err := a.settle(); err != nil {
		return err
	}
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = pgx.Identifier{t.Schema, t.Name}.Sanitize()
	}
	var tokens []string
	err := a.s.conn.QueryRow(a.ctx, `SELECT ARRAY(SELECT right(h.indexrelid::regclass::text, 32) FROM quorate.hidden_indexes('{}') h
		WHERE h.indrelid IN (SELECT unnest(quorate.family(to_regclass(n)::oid)) FROM unnest($1::text[]) n))`, names).Scan(&tokens)
	if err != nil {
		return fmt.Errorf("look for index builds on tables that are emptied: %w", err)
	}
	b.GiveUp("its table is emptied", func(token string) bool { return slices.Contains(tokens, token) })
	return a.removeHidden("retire_hidden")
}

// removeHidden calls a function for the hidden indexes of the builds that were given up.
func (a *applier) removeHidden(function string) error {
	if err := a.settle(); err != nil {
		return err
	}
	if _, err := a.s.conn.Exec(a.ctx, "SELECT quorate."+function+"($1::text[])", a.s.cfg.Builder.Kept()); err != nil {
		return fmt.Errorf("remove the indexes of ended builds: %w", err)
	}
	return nil
}

// canEndBuilds reports whether a refused batch may succeed without hidden indexes. The leader may
// have accepted a row because its own index was not ready, or its build had failed.
func (f *fallbackState) canEndBuilds(r refusal) bool {
	return f.hiddenIndexes && !f.withoutBuilds && (r.conflict != nil || isRefusal(r.err))
}

func (f *fallbackState) enableEndBuilds(refusal) { f.withoutBuilds = true }

// withoutBuilds gives up all builds ahead at the beginning of an attempt, if the fallback canEndBuilds is on.
func (a *applier) withoutBuilds() error {
	if !a.s.fallbacks.withoutBuilds {
		return nil
	}
	a.s.cfg.Builder.GiveUp("the database has refused a batch of replay", ahead.All)
	return a.removeHidden("retire_hidden")
}

// Many commands build indexes, such as those that rewrite or empty a table. So it is the batch that is
// repeated with more memory: see package indexmemory.

// raiseIndexMemory gives the next attempt more memory, or returns why it cannot.
func (s *Session) raiseIndexMemory(failure error, slot uint64) (err error) {
	if s.fallbacks.indexMemory, err = s.cfg.IndexMemory.Next(s.fallbacks.indexMemory, failure); err != nil {
		return err
	}
	s.retries.Add(1)
	s.cfg.Logger.Info("an index build has failed for lack of memory, repeating it with more", "slot", slot, indexmemory.Setting, s.fallbacks.indexMemory.String())
	return nil
}

// awaitIndexMemory precedes an attempt, and end follows it.
func (s *Session) awaitIndexMemory(ctx context.Context) (end func(), _ error) {
	if s.fallbacks.indexMemory == 0 {
		return func() {}, nil
	}
	defer s.beginStep()()
	return indexmemory.AwaitTurn(ctx)
}

// useIndexMemory sets the memory until the batch's transaction ends.
func (a *applier) useIndexMemory() error {
	memory := a.s.fallbacks.indexMemory
	if memory == 0 {
		return nil
	}
	return a.pl.query("SET LOCAL "+indexmemory.Setting+" = '"+memory.String()+"'", nil, expectation{anyRows: true})
}
