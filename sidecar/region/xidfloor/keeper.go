package xidfloor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"

	"quorate/replication/pgsession"
	"quorate/replication/xid"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/fanout"
	"quorate/tick"
)

const (
	// interval is how often a leader's counter is read: by a step, or by the sentinel.
	interval = 100 * time.Millisecond
	// followEvery is how often a region that does not lead catches up. Each time has a fixed cost.
	followEvery = 500 * time.Millisecond
	// answeredWithin is how recent Config.Answered must be for a report without a step. So a leader whose
	// server hangs falls silent, and its successor does not wait for an answer.
	answeredWithin = tick.Idle * 3 / 2
	// stepWithin bounds one step on the server.
	stepWithin = 30 * time.Second
	// farBehind is about a second of work. A region that is further behind should not be elected.
	farBehind = 150_000
	// unreportedMax is how far a leader's counter may move without a report.
	unreportedMax = 128
	// margin covers these, and the ids that a leader assigned after its counter was last read. surgeMax bounds
	// what is added to it for a leader that was fast.
	margin   = unreportedMax + 4096
	surgeMax = 60_000
)

// idleEvery is how often a region reads its counter in any case, because its server may have been replaced. Tests lengthen it.
var idleEvery = 5 * time.Second

// Config says what a Keeper belongs to.
type Config struct {
	Region string
	Others func() []string // the other regions that have a database
	// Advance says that this region's counter follows the floor. If not, the region only reports it.
	Advance bool
	Connect func(context.Context) (*pgx.Conn, error) // to any database of this region's server
	// ConnectToWatch is Connect for a superuser's session, which a leader has while its counter moves slowly.
	ConnectToWatch func(context.Context) (*pgx.Conn, error)
	// Answered returns when the server was last known to answer queries.
	Answered func() time.Time
	Dial     func(region string) (*grpc.ClientConn, error)
	Logger   *slog.Logger
}

// Keeper keeps this region's counter at the floor.
type Keeper struct {
	cfg  Config
	wake chan struct{} // holds a token when a step is wanted at once

	mu      sync.Mutex
	member  Member
	floor   uint64
	goal    uint64 // of BeforeWrites, which may be above the floor
	reports map[string]report
	begun   uint64        // steps
	last    step          // the last one that has ended
	stepped chan struct{} // closed when the next one has, or when the report is repeated
	gap     chan struct{} // closed when last.far changes
}

// step is the result of one look at the server.
type step struct {
	number  uint64
	next    uint64    // 0: never read
	read    time.Time // when the server was asked for next
	left    uint64    // ids to its goal
	leading bool
	fast    bool    // the counter has moved by more than unreportedMax since the step before
	far     bool    // behind
	rate    float64 // ids used up in a second; 0: not known
	err     error
}

// New returns a Keeper that has started nothing.
func New(cfg Config) *Keeper {
	return &Keeper{cfg: cfg, wake: make(chan struct{}, 1), member: joining{}, reports: map[string]report{},
		stepped: make(chan struct{}), gap: make(chan struct{})}
}

// Member is this region's part in the cluster.
type Member interface {
	// Leads reports whether it leads any shard.
	Leads() bool
	// Interrupted reports whether this region may have been the last to take a shard's writes, and takes them no more. A crash
	// may then have lost any id below the floor, and quorate.outcome would take a commit under such an id for the client's.
	Interrupted() bool
}

// joining is a region that has no part yet.
type joining struct{}

func (joining) Leads() bool       { return false }
func (joining) Interrupted() bool { return true }

// Join tells the Keeper of this region's part.
func (k *Keeper) Join(m Member) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.member = m
	k.Look()
}

// Look has the counter read, and a leader's reported, at once. It does not wait.
func (k *Keeper) Look() {
	select {
	case k.wake <- struct{}{}:
	default:
	}
}

// Committed takes the id of a commit in a log.
func (k *Keeper) Committed(id uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if xid.Possible(id) {
		k.raise(id + 1)
	}
}

// raise lifts the floor, unless no counter can get that far: a region of an earlier version may report such an id. The
// caller holds mu.
func (k *Keeper) raise(floor uint64) {
	if xid.Possible(floor) {
		k.floor = max(k.floor, floor)
	}
}

// Counter returns the last reading of this region's counter. While the server answers, that is a few seconds old at most.
func (k *Keeper) Counter() xid.Reading {
	k.mu.Lock()
	defer k.mu.Unlock()
	return xid.Reading{Next: k.last.next, At: k.last.read}
}

// Floor returns the id that a region's counter must reach.
func (k *Keeper) Floor() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.floor
}

// Run follows the other regions until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { k.watchAll(ctx) })
	server := &server{connect: k.cfg.Connect}
	defer server.close()
	sentinel := newSentinel(k)
	watching.Go(func() { sentinel.run(ctx) })
	var stepped time.Time
	var guarded bool // the sentinel watches the counter
	for wanted := true; ctx.Err() == nil; {
		k.mu.Lock()
		member, last, behind := k.member, k.last, k.behind()
		k.mu.Unlock()
		leading := member.Leads()
		pause := idleEvery
		switch {
		case wanted || (leading != last.leading || leading && !guarded) && last.err == nil || behind > farBehind && !last.far:
			pause = 0
		case behind > 0 || last.err != nil:
			pause = followEvery
		case guarded && time.Since(k.cfg.Answered()) > answeredWithin:
			pause = 0
		case guarded:
			pause = 2 * idleEvery // a watch ends sooner
		}
		if time.Since(stepped) >= pause-interval { // ticks are not exactly a period apart
			stepped = time.Now()
			if last, wanted = k.step(ctx, server, leading); wanted {
				continue
			}
			if leading && !guarded && !last.fast && last.err == nil {
				guarded = sentinel.post(last.next + unreportedMax)
			}
		} else if guarded {
			k.reportAgain()
		}
		period := tick.Idle
		if leading && !guarded {
			period = interval
		}
		select {
		case <-k.wake:
			wanted = true
		case <-sentinel.ended:
			wanted, guarded = true, false
		case <-tick.After(period):
		case <-ctx.Done():
		}
	}
	return nil
}

// reportAgain repeats a leader's report, because a successor asks only a region that has reported lately.
func (k *Keeper) reportAgain() {
	k.mu.Lock()
	defer k.mu.Unlock()
	close(k.stepped)
	k.stepped = make(chan struct{})
}

// behind returns how many ids the counter has to go. The caller holds mu.
func (k *Keeper) behind() uint64 {
	if !k.cfg.Advance || k.last.next == 0 {
		return 0
	}
	return max(k.floor, k.goal, k.last.next) - k.last.next
}

// step reads the counter and advances it. more says that it stopped short of its goal.
func (k *Keeper) step(ctx context.Context, s *server, leading bool) (_ step, more bool) {
	k.mu.Lock()
	k.begun++
	now := step{number: k.begun, leading: leading, rate: k.last.rate}
	member := k.member
	var goal uint64
	if k.cfg.Advance {
		goal = max(k.floor, k.goal)
	}
	k.mu.Unlock()

	began := time.Now()
	now.next, now.err = s.advance(ctx, goal, member.Interrupted)
	if more = now.err == nil && now.next < goal; more {
		rate := xid.StepMax / time.Since(began).Seconds()
		if now.rate == 0 {
			now.rate = rate
		}
		now.rate += (rate - now.rate) / 16
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	was := k.last
	if now.read = began; now.next == 0 {
		now.next, now.read = was.next, was.read
	} else if leading || was.leading { // once more, for a successor that asks too late
		k.floor = max(k.floor, now.next)
	}
	if now.next != 0 {
		now.left, now.fast = max(goal, now.next)-now.next, now.next > was.next+unreportedMax
	}
	k.last = now
	if k.last.far = now.left > farBehind; k.last.far != was.far {
		k.logGap()
		close(k.gap)
		k.gap = make(chan struct{})
	}
	close(k.stepped)
	k.stepped = make(chan struct{})
	return k.last, more
}

func (k *Keeper) logGap() {
	if k.last.far {
		k.cfg.Logger.Info("transaction ids are far behind the leader's: catching up", "behind", k.last.left)
	} else {
		k.cfg.Logger.Info("transaction ids have caught up")
	}
}

// await has the counter read again, and returns it when it is at least goal.
func (k *Keeper) await(ctx context.Context, goal uint64) (next uint64, err error) {
	k.mu.Lock()
	k.goal = max(k.goal, goal)
	before := k.begun
	k.mu.Unlock()
	k.Look()
	for {
		k.mu.Lock()
		last, stepped := k.last, k.stepped
		k.mu.Unlock()
		if last.number > before && (last.err != nil || last.next >= goal) {
			return last.next, last.err
		}
		select {
		case <-stepped:
		case <-ctx.Done():
			return last.next, ctx.Err()
		}
	}
}

// BeforeWrites returns when this region's server may take over writes from the region previous,
// which takes them no more. Its name may be empty if it is not known. An error says that ctx has
// ended.
func (k *Keeper) BeforeWrites(ctx context.Context, previous string) error {
	if !k.cfg.Advance {
		return nil
	}
	exact := previous == k.cfg.Region || k.ask(ctx, previous)
	if previous == "" {
		fanout.Tell(ctx, k.cfg.Others(), fanout.OwnLimit, func(ctx context.Context, region string) { k.ask(ctx, region) })
	}
	k.mu.Lock()
	goal := k.floor
	if !exact {
		goal += margin + min(3*k.reports[previous].growth, surgeMax)
	}
	k.mu.Unlock()
	for {
		_, err := k.await(ctx, goal)
		if err == nil {
			return nil
		}
		if tick.Sleep(ctx, interval) != nil {
			return fmt.Errorf("advance transaction ids to %d: %w", goal, errors.Join(err, ctx.Err()))
		}
	}
}

// Unfit reports whether BeforeWrites would take long. changed is closed when that changes.
func (k *Keeper) Unfit() (unfit bool, changed <-chan struct{}) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.last.far, k.gap
}

// Problem says what HEALTH should show, and what to do about it. text is empty if all is well.
func (k *Keeper) Problem() (text, fix string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	old, paused := errors.AsType[*xid.AgeError](k.last.err)
	if !k.last.far && !paused {
		return "", ""
	}
	text = fmt.Sprintf("this region should not lead before its transaction ids have caught up: %d to go", k.last.left)
	switch {
	case paused:
		return text + ", paused because " + old.Error(), "vacuumdb --all --freeze   # and end old transactions and unused replication slots"
	case k.last.err != nil:
		return text + ": " + k.last.err.Error(), fixes.ShowLog.Text()
	case k.last.rate > 0:
		text += fmt.Sprintf(", about %v", time.Duration(float64(k.last.left)/k.last.rate+1)*time.Second)
	}
	return text, "paxosctl status --watch   # postgres.advance_transaction_ids: false lets ids go back instead"
}

// server is the Keeper's connection, which is opened again after an error.
type server struct {
	connect   func(context.Context) (*pgx.Conn, error)
	conn      *pgx.Conn
	lostBelow uint64 // see xid.LostBelow; a crash ends the connection
}

func (s *server) advance(ctx context.Context, goal uint64, interrupted func() bool) (next uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepWithin)
	defer cancel()
	useUp := func() (uint64, error) {
		if interrupted() {
			return xid.Advance(ctx, s.conn, goal, max(s.lostBelow, goal))
		}
		return xid.Advance(ctx, s.conn, goal, s.lostBelow)
	}
	if s.conn != nil {
		if next, err = useUp(); !s.conn.IsClosed() {
			return next, err
		}
	}
	if s.conn, err = s.connect(ctx); err != nil {
		return 0, err
	}
	if s.lostBelow, err = xid.LostBelow(ctx, s.conn); err != nil {
		s.close()
		return 0, err
	}
	return useUp()
}

func (s *server) close() {
	if s.conn != nil {
		pgsession.Close(s.conn)
	}
}
