package region

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/sidecar/cluster"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/health"
)

// A new cluster may begin with a database that clients are writing to. They are closed out
// only at the end, when nothing is left that could take long: until then one transaction that
// stays open would keep everybody from writing.
const (
	besideWithin = time.Second            // how long writers may wait for the end of others' transactions
	besideLook   = 250 * time.Millisecond // how often to look for long transactions
	besideAgain  = 3 * time.Second        // the pause after an attempt that took too long
)

// setUpBeside calls setUp, which closes the database to clients, when their transactions are
// short.
func (r *Region) setUpBeside(ctx context.Context, conn *pgx.Conn, setUp func() error) error {
	defer r.health.Clear(health.SetUpBlocked)
	for {
		left, err := catalog.Approach(ctx, conn)
		if err != nil {
			return err
		}
		if err := r.awaitShort(ctx, conn); err != nil {
			return err
		}
		if left == 0 {
			if _, err := conn.Exec(ctx, fmt.Sprintf("SET lock_timeout = %d", besideWithin.Milliseconds())); err != nil {
				return err
			}
			err := setUp()
			if _, reset := conn.Exec(ctx, "RESET lock_timeout"); err == nil {
				err = reset
			}
			if !catalog.IsLocked(err) {
				return err
			}
			r.log.Info("long transactions block cluster creation, retrying", "err", err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(besideAgain):
		}
	}
}

// awaitShort returns when no client's transaction that has written is old.
func (r *Region) awaitShort(ctx context.Context, conn *pgx.Conn) error {
	var logged int32 // the session that was logged last
	for {
		k, err := pgserver.OldestWriter(ctx, conn, besideWithin)
		if err != nil {
			return err
		}
		r.health.Set(health.SetUpBlocked, health.Of(k.HoldsUpSetUp()))
		if k == nil {
			return nil
		}
		if logged != k.PID {
			logged = k.PID
			text, fix := k.HoldsUpSetUp()
			r.log.Warn(text, "fix", fix)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(besideLook):
		}
	}
}

// setUpDatabase returns the incarnation of the database, which it sets up if it is new. It
// returns pgserver.ErrReplace if the database must be seeded from another region.
func (r *Region) setUpDatabase(ctx context.Context, db *pgserver.Server, member *cluster.Member) (inc paxosgroup.Incarnation, err error) {
	err = r.health.Watch(ctx, health.Start, func(ctx context.Context) (err error) {
		inc, err = r.setUpInSteps(ctx, db, member)
		return err
	})
	return inc, err
}

func (r *Region) setUpInSteps(ctx context.Context, db *pgserver.Server, member *cluster.Member) (inc paxosgroup.Incarnation, err error) {
	setup, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	health.WaitFor(ctx, "PostgreSQL to open its database", 0)
	if err := r.seeder(db, member).RequireOwn(setup); err != nil {
		return 0, err
	}
	if err := r.adoptDatabase(ctx, db, member); err != nil {
		return 0, err
	}
	// The sidecar that closed the database may have been killed before it terminated
	// all sessions.
	if id, _ := member.Current(); id.Replace != "" {
		if err := db.ShutOut(setup); err != nil {
			return 0, err
		}
		return 0, fmt.Errorf("%w: %s", pgserver.ErrReplace, id.Replace)
	}
	if id, _ := member.Current(); id.Rewind != "" {
		if err := db.ShutOut(setup); err != nil {
			return 0, err
		}
	}
	shut, err := r.openForSession(setup, db)
	if err != nil {
		return 0, err
	}
	if shut {
		// The first connection follows at once, and closes the database when it has its sessions.
		defer func() {
			if r.ajar = true; err != nil {
				err = errors.Join(err, r.closeIfAjar(db))
			}
		}()
	}
	conn, err := db.Connect(setup, purpose.SetUp)
	if err != nil {
		return 0, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	started, err := db.PassLostIDs(setup, conn)
	if err != nil {
		return 0, err
	}
	health.WaitFor(ctx, "the checks and probes of its server", 0)
	stop := r.endBlockers(setup, db, conn) // a superuser may have locked our tables
	st, unread := db.ReadState(setup, conn)
	stop()
	// A region that was in service does not stop because of another database: see guard.
	if err := db.Check(setup, conn, preflight.CheckOptions{Guarded: st.Incarnation != 0, InService: st.Incarnation != 0, Adopts: r.adopts(member)},
		func(preflight.Problem) {}); err != nil {
		return 0, err
	}
	if unread != nil {
		return 0, unread
	}
	if id, _ := member.Current(); st.Incarnation != 0 && id.Founded {
		if err := r.prepareRaise(setup, db, conn, member, st.Incarnation); err != nil {
			return 0, err
		}
	}
	if _, err := r.probe(setup, started); err != nil {
		return 0, err
	}
	health.WaitQuietlyFor(ctx, "the transactions that block the installation", 0)
	id, _ := member.Current()
	if st.Incarnation != 0 && !id.Founded {
		restored, err := pgserver.Restored(setup, conn)
		if err != nil {
			return 0, err
		}
		if restored {
			if err := catalog.Uninstall(setup, conn, catalog.UninstallOptions{}); err != nil {
				return 0, err
			}
			r.log.Info("removed Quorate objects left by a restore", "incarnation", st.Incarnation)
			st = pgserver.State{}
		}
	}
	clusterID := fmt.Sprintf("%016x", id.ClusterID)
	if st.Incarnation != 0 {
		if err := followRecovery(setup, conn, id); err != nil {
			return 0, err
		}
	}
	if st.Incarnation != 0 && !r.main.Alone() {
		from, err := pgserver.CopyOf(setup, conn, clusterID, r.cfg.Region)
		if err != nil {
			return 0, err
		}
		if from != "" {
			return 0, r.discard(setup, db, member, fmt.Errorf("a backup of region %s was restored into the server", from))
		}
	}
	if st.Incarnation != 0 {
		// This also upgrades an older schema, and detects that of another cluster.
		if err := r.upgrade(setup, db, conn, catalog.Options{ClusterID: clusterID, Region: r.cfg.Region, Shard: r.main.Name()}); err != nil {
			return 0, err
		}
		if err := noteRecovery(setup, conn, id); err != nil {
			return 0, err
		}
		if err := r.clients.NoteRunning(setup, conn); err != nil {
			return 0, err
		}
		if err := r.found(ctx, db, conn, member, st.Incarnation); err != nil {
			return 0, err
		}
		health.WaitFor(ctx, "the transactions that must end before it has a replication slot again", 0)
		if err := r.renewSlot(setup, db, conn, member, st, started); err != nil {
			return 0, err
		}
		return st.Incarnation, nil
	}
	empty, err := db.Empty(setup, conn)
	if err != nil {
		return 0, err
	}
	if id.Founded || id.Origin != "" && id.Origin != r.cfg.Region {
		if !empty {
			return 0, foreignTables(db.DatabaseName(), r.main.Alone())
		}
		// Clients that find a new server would write to it, and lose that with the database.
		if err := db.ShutOut(setup); err != nil {
			return 0, err
		}
		if empty, err = db.Empty(setup, conn); err == nil && !empty {
			err = errors.Join(foreignTables(db.DatabaseName(), r.main.Alone()), db.AllowConnections(setup))
		}
		if err != nil {
			return 0, err
		}
		conn.Close(setup)
		// Commands on roles also run in the server's other databases. A region that is alone gets its database from the operator.
		if id.Founded && r.cfg.ReplicateRoles && !r.main.Alone() {
			if err := db.Reserve(setup, true); err != nil {
				return 0, err
			}
		}
		return 0, pgserver.ErrReplace
	}
	// The cluster has just been created: the database is empty, or it is the one that
	// all regions start from.
	inc = pgserver.NewIncarnation()
	if empty {
		err = db.SetUp(setup, conn, id.ClusterID, r.cfg.Region, inc, 0, id.LogLevel, pgserver.SetUpPatience)
	} else {
		err = r.setUpBeside(ctx, conn, func() error {
			return db.SetUp(ctx, conn, id.ClusterID, r.cfg.Region, inc, 0, id.LogLevel, besideWithin)
		})
	}
	if err != nil {
		return 0, err
	}
	return inc, r.found(ctx, db, conn, member, inc)
}

// adopts reports whether the cluster begins with all databases of this region's server, and has not taken them over yet.
func (r *Region) adopts(member *cluster.Member) bool {
	id, _ := member.Current()
	return !id.Founded && id.Origin == r.cfg.Region && r.cfg.ReplicateRoles
}

// found records that the region has its databases. The region with which a cluster begins first takes over the
// other databases of its server. The other regions get them with their first image.
func (r *Region) found(ctx context.Context, db *pgserver.Server, first *pgx.Conn, member *cluster.Member, inc paxosgroup.Incarnation) error {
	id, _ := member.Current()
	if !r.adopts(member) {
		return member.MarkFounded()
	}
	names, err := db.Adoptable(ctx, first)
	if err != nil {
		return err
	}
	for _, name := range names {
		setUp := pgserver.FurtherSetUp{ClusterID: id.ClusterID, Region: r.cfg.Region, Incarnation: inc, ID: pgserver.NewDatabaseID(), LogLevel: id.LogLevel}
		if err := r.adopt(ctx, db.In(name), first, setUp); err != nil {
			return fmt.Errorf("take over database %s: %w", name, err)
		}
	}
	return member.MarkFounded()
}

func (r *Region) adopt(ctx context.Context, in *pgserver.Server, first *pgx.Conn, setUp pgserver.FurtherSetUp) error {
	conn, err := in.Connect(ctx, purpose.SetUp)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	// An interrupted attempt, or a restore, may have left Quorate there.
	if err := catalog.RemoveIfInstalled(ctx, conn); err != nil {
		return err
	}
	var record catalog.Database
	err = r.setUpBeside(ctx, conn, func() (err error) {
		record, err = in.SetUpFurther(ctx, conn, setUp)
		return err
	})
	if err != nil {
		return err
	}
	return catalog.RecordDatabase(ctx, first, pgserver.InstanceName(setUp.Incarnation), record)
}

// foreignTables says what to do with a database that another cluster, or none, has filled.
// If no other region has a database, it may be the only copy, restored from a dump.
func foreignTables(name string, alone bool) error {
	remedy := ": drop it and create it empty, and it will be seeded from another region"
	if alone {
		remedy = ", and no other region has a database: to go on with these tables, make a new cluster: " +
			"stop the sidecars of all regions, move data_dir and the log away, and start them"
	}
	return health.Explain(fmt.Errorf("database %s holds tables that are not this cluster's%s", name, remedy), health.ForeignTables)
}
