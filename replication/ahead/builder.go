package ahead

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

const (
	// buildsMax bounds the builds that run at a time. Each has two connections.
	buildsMax = 4
	// appearWithin bounds replay's wait for a hidden index to appear.
	appearWithin = 5 * time.Second
)

// Config configures a Builder.
type Config struct {
	// Connect opens a session in the replicated database, as a superuser, with an application_name
	// that only the sessions of this Builder have.
	Connect    func(context.Context) (*pgx.Conn, error)
	ReplayName string // application_name of replay
	Logger     *slog.Logger
}

// State says how far a build ahead is.
type State string

// The states. A complete build can still be given up.
const (
	Building State = "building"
	Complete State = "complete"
	GivenUp  State = "given_up"
)

// Status describes a build ahead.
type Status struct {
	Token   string
	Index   string // its name on the leader
	State   State
	Phase   string // as in pg_stat_progress_create_index
	Percent int    // of the phase
}

// Builder builds a follower's hidden indexes. Replay calls its methods one after the other; Run and
// Statuses may be called beside them. A nil Builder has no builds.
type Builder struct {
	cfg Config

	changing  sync.Mutex   // held while a build begins, or hidden indexes are removed
	leftovers atomic.Int64 // builds that were given up, and whose indexes the database may still have

	mu     sync.Mutex
	builds map[string]*build // by token: those of the last announcement
}

// NewBuilder ends what an earlier process has left: its sessions, and the use of its indexes.
func NewBuilder(ctx context.Context, cfg Config) (*Builder, error) {
	b := &Builder{cfg: cfg, builds: map[string]*build{}}
	if err := b.inherit(ctx); err != nil {
		return nil, err
	}
	return b, nil
}

func (b *Builder) all() []*build {
	if b == nil {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Values(b.builds))
}

func (b *Builder) find(token string) *build {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.builds[token]
}

// Statuses lists the builds by the names of their indexes.
func (b *Builder) Statuses() (list []Status) {
	for _, x := range b.all() {
		list = append(list, x.current())
	}
	slices.SortFunc(list, func(x, y Status) int { return cmp.Or(cmp.Compare(x.Index, y.Index), cmp.Compare(x.Token, y.Token)) })
	return list
}

// State returns the state of a build; GivenUp if it is not known.
func (b *Builder) State(token string) State {
	if x := b.find(token); x != nil {
		return x.current().State
	}
	return GivenUp
}

// Kept lists the tokens of the builds that were not given up.
func (b *Builder) Kept() []string {
	tokens := []string{}
	for _, x := range b.all() {
		if x.current().State != GivenUp {
			tokens = append(tokens, x.Token)
		}
	}
	return tokens
}

// HasIndexes reports whether the database may have a hidden index.
func (b *Builder) HasIndexes() bool { return b != nil && (len(b.Kept()) > 0 || b.leftovers.Load() > 0) }

// Announce acts on the content of a message with entry.BuildsPrefix: it gives up the builds that are
// not listed, and begins new ones. When it returns, the index of each is in the catalog or never will
// be. The caller has no open transaction.
func (b *Builder) Announce(ctx context.Context, content []byte) {
	listed, err := decode(content)
	if err != nil {
		b.cfg.Logger.Warn("cannot read the leader's list of index builds", "err", err)
	}
	b.changing.Lock()
	defer b.changing.Unlock()
	for _, x := range b.all() {
		if !slices.ContainsFunc(listed, func(a announcement) bool { return a.Token == x.Token }) {
			b.giveUp(x, "it has ended on the leader")
			b.mu.Lock()
			delete(b.builds, x.Token)
			b.mu.Unlock()
		}
	}
	for _, a := range listed {
		if b.find(a.Token) == nil && ctx.Err() == nil {
			b.begin(ctx, a)
		}
	}
}

func decode(content []byte) ([]announcement, error) {
	var message struct{ Builds []json.RawMessage }
	if err := json.Unmarshal(content, &message); err != nil {
		return nil, err
	}
	listed := make([]announcement, len(message.Builds))
	for i, raw := range message.Builds {
		listed[i].raw = raw
		if err := json.Unmarshal(raw, &listed[i]); err != nil {
			return nil, err
		}
	}
	return listed, nil
}

func (b *Builder) begin(ctx context.Context, a announcement) {
	running, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	x := &build{announcement: a, cancel: cancel, appeared: make(chan struct{}), done: make(chan struct{}), status: Status{Token: a.Token, Index: a.Name, State: Building}}
	if others := slices.DeleteFunc(b.Statuses(), func(s Status) bool { return s.State != Building }); len(others) >= buildsMax {
		cancel(fmt.Errorf("%d other indexes are being built", len(others)))
	}
	b.mu.Lock()
	b.builds[a.Token] = x
	b.mu.Unlock()
	log := b.cfg.Logger.With("index", a.Name, "table", a.Shape.Table)
	log.Info("building an index while the leader does")
	go func() {
		defer close(x.done)
		begun := time.Now()
		if err := x.run(running, b.cfg); err != nil {
			b.markGivenUp(x)
			log.Info("gave up an index build: replay builds the index if the leader's command succeeds", "why", pgsession.RedactError(cmp.Or(context.Cause(running), err)))
			return
		}
		x.update(func(s *Status) { s.State, s.Phase, s.Percent = Complete, "", 0 })
		log.Info("built an index ahead of the leader's command", "took", time.Since(begun).Round(time.Millisecond))
	}()
	select {
	case <-x.appeared:
	case <-x.done:
	case <-ctx.Done():
		b.giveUp(x, "replay has ended")
	case <-time.After(appearWithin):
		b.giveUp(x, "its table is locked")
	}
}

func (b *Builder) giveUp(x *build, why string) {
	x.cancel(errors.New(why))
	<-x.done
	b.markGivenUp(x)
}

// markGivenUp does both in one step, so that a caller who sees either the count or the state sees the other.
func (b *Builder) markGivenUp(x *build) {
	x.update(func(s *Status) {
		if s.State != GivenUp {
			s.State, s.Phase, s.Percent = GivenUp, "", 0
			b.leftovers.Add(1)
		}
	})
}

// GiveUp gives up the builds that match. It writes nothing, so the caller may be in a transaction.
// There it takes their indexes out of use, with quorate.retire_hidden or quorate.drop_hidden.
func (b *Builder) GiveUp(why string, matches func(token string) bool) {
	for _, x := range b.all() {
		if matches(x.Token) {
			b.giveUp(x, why)
		}
	}
}

// All matches every build.
func All(string) bool { return true }

// Await returns when a build is complete or given up. The caller has no open transaction.
func (b *Builder) Await(ctx context.Context, token string) error {
	x := b.find(token)
	if x == nil {
		return nil
	}
	x.awaited.Store(true)
	select {
	case <-x.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
