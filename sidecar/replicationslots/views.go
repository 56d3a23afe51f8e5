package replicationslots

import (
	"context"
	"reflect"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/walsend"
	"quorate/sidecar/admin"
	"quorate/sidecar/pgserver"
)

// showAgainAfter is how long the views stay as they are if nothing changes. A crash or a seeding empties them.
const showAgainAfter = 5 * time.Second

// views writes what quorate.slots and the objects of catalog.SlotSchema show.
type views struct {
	conn *pgserver.SharedConn

	// Only the user of conn touches these.
	shown     catalog.SlotState
	shownAt   time.Time
	installed *pgx.Conn // through which catalog.SlotSchema was last checked
}

func (s *Service) refreshViews(ctx context.Context) error {
	if state := s.main.RegionStatus().State; s.journal.cached().Changed == 0 || state != admin.StateLeading && state != admin.StateFollowing {
		return nil
	}
	return s.publish(ctx, false)
}

// show brings the views up to date.
func (s *Service) show(ctx context.Context) error { return s.publish(ctx, true) }

// showNow is show after a change that has succeeded, whatever becomes of the views.
func (s *Service) showNow(ctx context.Context) {
	_ = s.show(ctx) // refreshViews tries again, and logs why it fails
}

func (s *Service) publish(ctx context.Context, always bool) error {
	v := &s.views
	return v.conn.Do(ctx, s.connect, func(ctx context.Context, conn *pgx.Conn) error {
		state := s.slotState()
		if !always && time.Since(v.shownAt) < showAgainAfter && reflect.DeepEqual(state, v.shown) {
			return nil
		}
		if v.installed != conn {
			if err := catalog.InstallSlotSchema(ctx, conn); err != nil {
				return err
			}
			v.installed = conn
		}
		if err := catalog.PublishSlots(ctx, conn, state); err != nil {
			return err
		}
		v.shown, v.shownAt = state, time.Now()
		return nil
	})
}

func (s *Service) slotState() catalog.SlotState {
	state := catalog.SlotState{Slots: []catalog.SlotRow{}}
	leads := s.leads()
	for _, one := range s.reports(s.journal.cached()) {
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
	err = s.views.conn.Do(ctx, s.connect, func(ctx context.Context, conn *pgx.Conn) error {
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
