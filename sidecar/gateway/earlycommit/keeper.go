package earlycommit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"quorate/replication/durable"
	"quorate/replication/entry"
	"quorate/sidecar/checks/doubt"
)

const (
	// idleAfter is how long after the last transaction that asked for it the permit is withdrawn.
	idleAfter = time.Second
	// retryAfter is the pause after the Keeper has lost its session with the server.
	retryAfter = 100 * time.Millisecond
	// drainMax bounds Drain.
	drainMax = 10 * time.Second
	// markerName is the file in data_dir that exists while answers are held.
	markerName = "early-commits"
)

// Region is what the Keeper asks of its region.
type Region interface {
	// LeadsOneLog reports whether clients can write in one log here, and the region follows in all others.
	LeadsOneLog() bool
	// Confirmations waits until the region is connected to its server, and returns a function that waits until
	// all commits up to a position are effective. That fails for good once this connection has ended, or the
	// database must be repaired.
	Confirmations(context.Context) (func(context.Context, entry.LSN) error, error)
}

// state is the bit holding, and above it the epoch. A new epoch begins where early commits may have been undone
// without the Keeper knowing.
type state uint64

const (
	holding   state = 1
	nextEpoch state = 2
)

// Keeper decides when the server may commit early, and serves the waits of all sessions.
type Keeper struct {
	marker    string
	doubt     *doubt.State
	log       *slog.Logger
	granted   prometheus.Counter
	refused   prometheus.Counter
	born      time.Time
	state     atomic.Uint64          // only Run changes it
	askedAt   atomic.Int64           // when a transaction last asked, after born; 0: never
	drainers  atomic.Int32           // calls of Drain
	attention chan struct{}          // holds a token when Run has something to do
	reason    atomic.Pointer[reason] // see Explain

	mu       sync.Mutex
	released chan struct{}            // closed when holding next ends
	next     *round                   // nil: nobody waits for one
	waiting  map[uint32]chan struct{} // by process: see Cancel
}

// New returns the Keeper of a sidecar. It holds answers from the start if an earlier process did to its end.
func New(dataDir string, registry prometheus.Registerer, log *slog.Logger) *Keeper {
	asked := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "quorate_early_transactions_total",
		Help: "Transactions with quorate.commit = early on this region's server, by whether they were permitted to commit early."}, []string{"permitted"})
	registry.MustRegister(asked)
	k := &Keeper{
		marker: filepath.Join(dataDir, markerName), doubt: doubt.New(dataDir), log: log, granted: asked.WithLabelValues("true"), refused: asked.WithLabelValues("false"),
		born: time.Now(), attention: make(chan struct{}, 1), released: make(chan struct{}), waiting: map[uint32]chan struct{}{},
	}
	if _, err := os.Stat(k.marker); !errors.Is(err, fs.ErrNotExist) {
		k.store(holding)
	}
	return k
}

// Doubt returns the State by which the region has all answers held back, whether commits are early or not.
func (k *Keeper) Doubt() *doubt.State { return k.doubt }

func (k *Keeper) load() state   { return state(k.state.Load()) }
func (k *Keeper) store(s state) { k.state.Store(uint64(s)) }
func (k *Keeper) holds() bool   { return k.load()&holding != 0 }

func (k *Keeper) signal() {
	select {
	case k.attention <- struct{}{}:
	default:
	}
}

// ask notes a transaction that has asked to commit early.
func (k *Keeper) ask(granted bool) {
	k.askedAt.Store(int64(time.Since(k.born)))
	if granted {
		k.granted.Inc()
		return
	}
	k.refused.Inc()
	k.signal()
}

// wanted reports whether the server should have a permit.
func (k *Keeper) wanted(region Region) bool {
	at := time.Duration(k.askedAt.Load())
	return at != 0 && time.Since(k.born)-at < idleAfter && region.LeadsOneLog()
}

// busy reports whether the Keeper needs a session with the server.
func (k *Keeper) busy(region Region) bool {
	k.mu.Lock()
	awaited := k.next != nil
	k.mu.Unlock()
	return awaited || k.holds() || k.wanted(region)
}

func (k *Keeper) beginHolding() error {
	err := durable.WriteFile(k.marker, func(w io.Writer) error {
		_, err := io.WriteString(w, "The database may show early commits that are not effective yet. The sidecar removes this file.\n")
		return err
	})
	if err != nil {
		return fmt.Errorf("note that commits may be early: %w", err)
	}
	k.store(k.load() | holding)
	return nil
}

func (k *Keeper) endHolding() error {
	k.mu.Lock()
	k.store(k.load() &^ holding)
	close(k.released)
	k.released = make(chan struct{})
	k.mu.Unlock()
	if err := os.Remove(k.marker); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Drain returns when no early commit can be lost or begin any more. The region calls it before it lets clients write
// in a log, when LeadsOneLog is false already. It ends transactions that keep a permit for longer than holdersMax.
func (k *Keeper) Drain(ctx context.Context) error {
	k.mu.Lock()
	released := k.released
	k.mu.Unlock()
	if !k.holds() {
		return nil
	}
	k.drainers.Add(1)
	defer k.drainers.Add(-1)
	k.signal()
	select {
	case <-released: // no permit follows, because LeadsOneLog is false
		return nil
	case <-time.After(drainMax):
		return fmt.Errorf("early commits were not confirmed within %v", drainMax)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Run serves until ctx ends. It has a session with the server, from connect, only while it is needed.
func (k *Keeper) Run(ctx context.Context, region Region, connect func(context.Context) (*pgx.Conn, error)) error {
	var warned time.Time
	for ctx.Err() == nil {
		if !k.busy(region) {
			select {
			case <-k.attention:
			case <-ctx.Done():
			}
			continue
		}
		err := k.serve(ctx, region, connect)
		if err == nil || ctx.Err() != nil {
			continue
		}
		if r := k.take(); r != nil {
			r.finish(err)
		}
		if time.Since(warned) > time.Minute {
			warned = time.Now()
			k.log.Warn("early commits suspended: sessions that waited for them were ended", "err", err)
		}
		select {
		case <-time.After(retryAfter):
		case <-ctx.Done():
		}
	}
	return nil
}
