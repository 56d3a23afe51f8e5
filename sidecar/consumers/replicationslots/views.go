package replicationslots

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/walsend"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
)

// showAgainAfter is how long the views stay as they are if nothing changes. A crash or a seeding empties them.
const showAgainAfter = 5 * time.Second

// views are those of the databases in which slots were shown.
type views struct {
	mu  sync.Mutex
	all map[entry.Database]*view
}

// view writes what quorate.slots and the objects of catalog.SlotSchema show in one database: the slots of that database.
type view struct {
	conn      *pgserver.SharedConn
	shown     atomic.Pointer[shown] // nil: nothing was
	installed *pgx.Conn             // through which catalog.SlotSchema was last checked; only the user of conn touches it
}

type shown struct {
	state catalog.SlotState
	at    time.Time
}

func (vs *views) of(db entry.Database) *view {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	if vs.all[db] == nil {
		vs.all[db] = &view{conn: pgserver.NewSharedConn()}
	}
	return vs.all[db]
}

// keep forgets the views of all other databases.
func (vs *views) keep(databases []entry.Database) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	maps.DeleteFunc(vs.all, func(db entry.Database, _ *view) bool { return !slices.Contains(databases, db) })
}

// refreshViews opens no session with a further database that has no slots, and is known to show none.
func (s *Service) refreshViews(ctx context.Context) (err error) {
	if state := s.main.RegionStatus().State; s.journal.cached().Changed == 0 || state != admin.StateLeading && state != admin.StateFollowing {
		return nil
	}
	databases := []entry.Database{entry.FirstDatabase}
	for _, d := range s.cfg.Further.Databases() {
		databases = append(databases, d.ID)
	}
	s.views.keep(databases)
	for _, db := range databases {
		last, state := s.views.of(db).shown.Load(), s.slotState(db)
		if last != nil && len(last.state.Slots)+len(state.Slots) == 0 && db != entry.FirstDatabase {
			continue
		}
		err = errors.Join(err, s.publish(ctx, db, false))
	}
	return err
}

// show brings the views of a database up to date.
func (s *Service) show(ctx context.Context, db entry.Database) error { return s.publish(ctx, db, true) }

// showNow is show after a change that has succeeded, whatever becomes of the views.
func (s *Service) showNow(ctx context.Context, db entry.Database) {
	_ = s.show(ctx, db) // refreshViews tries again, and logs why it fails
}

func (s *Service) publish(ctx context.Context, db entry.Database, always bool) error {
	v := s.views.of(db)
	return v.conn.Do(ctx, s.connector(db), func(ctx context.Context, conn *pgx.Conn) error {
		state := s.slotState(db)
		if last := v.shown.Load(); !always && last != nil && time.Since(last.at) < showAgainAfter && reflect.DeepEqual(state, last.state) {
			return nil
		}
		if v.installed != conn && (always || db == entry.FirstDatabase) { // a session that is admitted needs it
			if err := catalog.InstallSlotSchema(ctx, conn); err != nil {
				return err
			}
			v.installed = conn
		}
		if err := catalog.PublishSlots(ctx, conn, state); err != nil {
			return err
		}
		v.shown.Store(&shown{state, time.Now()})
		return nil
	})
}

// inFirst runs short statements that concern the whole server, or the first database.
func (s *Service) inFirst(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	return s.views.of(entry.FirstDatabase).conn.Do(ctx, s.connector(entry.FirstDatabase), f)
}

func (s *Service) slotState(db entry.Database) catalog.SlotState {
	state := catalog.SlotState{Slots: []catalog.SlotRow{}}
	leads := s.leads()
	for _, one := range s.reports(s.journal.cached()) {
		if one.slot.Database != db {
			continue
		}
		row := catalog.SlotRow{
			Name: one.slot.Name, Role: one.slot.Role, Shard: one.slot.Shard, ByNumber: one.slot.ByNumber, Temporary: one.temporary,
			BehindSlots: one.behind, KeptBytes: one.kept, State: one.state,
		}
		if !one.creating {
			row.Confirmed = walsend.End(one.slot.Confirmed.number()).String()
		}
		if leads {
			row.Active = new(one.holder != nil)
		}
		if one.holder != nil {
			row.Process = one.holder.process
		}
		state.Slots = append(state.Slots, row)
	}
	return state
}

// hasWritten reports whether the transaction of a process of the server has an id.
func (s *Service) hasWritten(ctx context.Context, process uint32) (bool, error) {
	return s.exists(ctx, "SELECT FROM pg_stat_activity WHERE pid = $1 AND backend_xid IS NOT NULL", process)
}

func (s *Service) exists(ctx context.Context, query string, args ...any) (bool, error) {
	return queryValue[bool](ctx, s, "SELECT EXISTS ("+query+")", args...)
}

// queryValue runs a short query with one value as its result.
func queryValue[T any](ctx context.Context, s *Service, query string, args ...any) (none T, err error) {
	result := make(chan T, 2) // Do may try twice, and outlast ctx
	err = s.inFirst(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		var value T
		err := conn.QueryRow(ctx, query, args...).Scan(&value)
		if err == nil {
			result <- value
		}
		return err
	})
	if err != nil {
		return none, err
	}
	return <-result, nil
}
