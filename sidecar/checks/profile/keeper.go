package profile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"quorate/replication/pgsession"
	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

const (
	// lookEvery is the interval at which the server's mark is read, and its collations while indexes are stale.
	lookEvery = 5 * time.Second
	// collationsEvery is the interval for sound collations. Their libraries change only when the server restarts, so
	// this finds only the collations that new indexes use.
	collationsEvery = 5 * time.Minute
	// readWithin bounds one reading.
	readWithin = 10 * time.Second
)

// Config says what a Keeper belongs to.
type Config struct {
	Region   string
	DataDir  string
	Intended []string         // postgres.intended_differences
	Server   *pgserver.Server // nil in a region without a database, which only hears the others
	Others   func() []string  // the other regions that have a database
	Voter    func(region string) bool
	Rules    func(context.Context) (*admission.Rules, error) // renews the copy of the rules in force; may be nil
	Dial     func(region string) (*grpc.ClientConn, error)
	Logger   *slog.Logger
}

// Keeper keeps the profiles of this region and of the others.
type Keeper struct {
	cfg    Config
	wake   chan struct{} // holds a token when the server is to be read at once
	reread chan struct{} // the same, but only if the region is connected to its database

	// Only Run uses these.
	configured    string // see mark
	configuration *profilepb.Profile
	seen          sighting
	unsaved       bool

	mu         sync.Mutex                    // is a leaf: any other lock may be held
	profiles   map[string]*profilepb.Profile // by region; a profile is replaced, and never changed
	collations collations
	examined   time.Time     // when the reading of collations began
	doubted    time.Time     // when another region's profile last gave a reason to read information_schema again
	changed    chan struct{} // closed when profiles or collations change

	compared comparison       // the last one,
	found    []health.Problem // and its result
}

// New returns a Keeper that has started nothing.
func New(cfg Config) *Keeper {
	return &Keeper{cfg: cfg, wake: make(chan struct{}, 1), reread: make(chan struct{}, 1), profiles: map[string]*profilepb.Profile{}, changed: make(chan struct{})}
}

// Run keeps the profiles up to date until ctx ends. It reads the server only while the region is connected to its
// database, and otherwise keeps the last profile.
func (k *Keeper) Run(ctx context.Context, connected func() bool) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { k.watchAll(ctx) })
	if k.cfg.Server == nil {
		return nil
	}
	var err error
	if k.seen, err = loadSighting(filepath.Join(k.cfg.DataDir, passwordFile)); err != nil {
		k.cfg.Logger.Warn("earlier changes of the superuser's password are forgotten", "err", err)
	}
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-k.wake:
		case <-k.reread:
			if !connected() {
				continue
			}
		case <-tick.After(lookEvery):
			if !connected() {
				continue
			}
		}
		err := k.look(ctx)
		if err != nil && !failing && ctx.Err() == nil && connected() { // HEALTH reports a server that is down
			k.cfg.Logger.Warn("cannot read the server's profile, retrying", "err", err)
		}
		failing = err != nil
	}
}

// look reads what may have changed, and publishes the profile.
func (k *Keeper) look(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readWithin)
	defer cancel()
	var failed error
	if k.collationsDue() {
		failed = k.examineAgain(ctx)
	}
	var m mark
	err := k.cfg.Server.Inspect(ctx, func(conn *pgx.Conn) (err error) {
		if m, err = readMark(ctx, conn, k.cfg.Server.DatabaseName()); err != nil || m.configured == k.configured {
			return err
		}
		read, err := readConfiguration(ctx, conn)
		if err == nil {
			err = k.addRules(ctx, read)
		}
		if err == nil {
			k.configured, k.configuration = m.configured, read
		}
		return err
	})
	if err != nil {
		return err
	}
	p := proto.CloneOf(k.configuration)
	p.Major, p.Superuser, p.SidecarRole, p.Intended = m.major, m.superuser, k.ownRole(m), k.cfg.Intended
	if len(m.digest) > 0 {
		err = k.sight(m)
		p.Password = k.seen.password()
	}
	p.Hardening = factsByTopic(m.facts)
	k.mu.Lock()
	p.Collations, p.Hardening[topicInformationSchema] = k.collations.versions, &profilepb.Facts{Digests: k.collations.informationSchema}
	k.mu.Unlock()
	k.set(k.cfg.Region, p)
	return errors.Join(failed, err)
}

// sight takes note of the superuser's verifier.
func (k *Keeper) sight(m mark) error {
	var others []*profilepb.Password
	for _, region := range k.cfg.Others() {
		others = append(others, k.profile(region).GetPassword())
	}
	next := k.seen.next(m.identifier, m.digest, time.Now(), others)
	if k.unsaved = k.unsaved || next.Server != k.seen.Server || !slices.Equal(next.Digest, k.seen.Digest); !k.unsaved {
		return nil
	}
	k.seen = next
	err := next.save(filepath.Join(k.cfg.DataDir, passwordFile))
	k.unsaved = err != nil
	return err
}

// Examine reads the collations over a connection to the first database, and in the further ones.
// The region calls it whenever it has connected to its server, which may have other libraries now.
func (k *Keeper) Examine(ctx context.Context, conn *pgx.Conn) error {
	err := k.examine(ctx, conn, time.Now())
	leaveToken(k.wake)
	return err
}

func leaveToken(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func (k *Keeper) examineAgain(ctx context.Context) error {
	begun := time.Now()
	conn, err := k.cfg.Server.Connect(ctx, purpose.Collations)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	return k.examine(ctx, conn, begun)
}

// examine drops its result if a reading that began later has one, which may be of a restarted server.
func (k *Keeper) examine(ctx context.Context, conn *pgx.Conn, begun time.Time) error {
	now, err := readCollations(ctx, conn)
	if err != nil {
		return fmt.Errorf("examine the collations: %w", err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if begun.Before(k.examined) {
		return nil
	}
	was, is := len(k.collations.stale) > 0, len(now.stale) > 0
	k.collations, k.examined = now, begun
	switch {
	case is == was:
		return nil
	case is:
		k.cfg.Logger.Error("indexes rest on a changed collation: this region is not elected and gives no copy until they are rebuilt",
			"problem", now.stale[0].Text, "fix", now.stale[0].Fix)
	default:
		k.cfg.Logger.Info("no index rests on a changed collation any more")
	}
	k.announce()
	return nil
}

func (k *Keeper) collationsDue() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	age := time.Since(k.examined)
	return len(k.collations.stale) > 0 || age >= collationsEvery || k.doubted.After(k.examined) ||
		age >= differingSchemaEvery && slices.ContainsFunc(slices.Collect(maps.Values(k.profiles)), k.schemaDiffers)
}

// set replaces the profile of a region; nil removes it.
func (k *Keeper) set(region string, p *profilepb.Profile) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if proto.Equal(p, k.profiles[region]) {
		return
	}
	// A region that appears may have been seeded, and one that differs may only have the newer reading.
	before, now := k.profiles[region].GetHardening()[topicInformationSchema], p.GetHardening()[topicInformationSchema]
	if region != k.cfg.Region && k.profiles[k.cfg.Region] != nil && now != nil && (before == nil || !proto.Equal(before, now) && k.schemaDiffers(p)) {
		k.doubted = time.Now()
		leaveToken(k.reread)
	}
	if region != k.cfg.Region && topicsChanged(k.profiles[region], p) {
		leaveToken(k.reread)
	}
	if k.profiles[region] = p; p == nil {
		delete(k.profiles, region)
	}
	k.announce()
}

// announce wakes those who wait for a change. The caller holds mu.
func (k *Keeper) announce() {
	close(k.changed)
	k.changed = make(chan struct{})
}

// Changed returns a channel that is closed when any answer of the Keeper may have changed.
func (k *Keeper) Changed() <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.changed
}

func (k *Keeper) profile(region string) *profilepb.Profile {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.profiles[region]
}

// StaleIndexes reports whether indexes of this region rest on a collation that has changed.
func (k *Keeper) StaleIndexes() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.collations.stale) > 0
}

// Newer reports whether a region is known to run a newer major version than some voter.
func (k *Keeper) Newer(region string) bool {
	major := k.profile(region).GetMajor()
	return slices.ContainsFunc(append(k.cfg.Others(), k.cfg.Region), func(other string) bool {
		p := k.profile(other)
		return p != nil && p.GetMajor() < major && k.cfg.Voter(other)
	})
}

// OwnRole reports whether some region keeps its own password of a role.
func (k *Keeper) OwnRole(name string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.profiles {
		if keepsPassword(p, name) {
			return true
		}
	}
	return false
}

// Report adds stale indexes to a report, and the differences from the leader.
func (k *Keeper) Report(leader string, r *health.Report) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.collations.stale {
		r.Add(health.StaleIndexes, health.Of("this region is not elected and gives no copy until indexes are rebuilt: "+p.Text, p.Fix))
	}
	if c := (comparison{region: k.cfg.Region, leader: leader, here: k.profiles[k.cfg.Region], there: k.profiles[leader]}); c != k.compared {
		k.compared, k.found = c, c.problems()
	}
	for _, p := range k.found {
		r.Add(health.ServersDiffer, p)
	}
}
