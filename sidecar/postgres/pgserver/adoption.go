package pgserver

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/replication/sequence"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Adoption makes the present content of a region's databases the beginning of a new incarnation, as if they had
// just been loaded from an image. Whatever they have committed is then part of that image.
type Adoption struct {
	Former      paxosgroup.Incarnation `json:"former"`
	Incarnation paxosgroup.Incarnation `json:"incarnation"`
	// First and Further are the slots of main's log after which the databases go on. Further goes by their ids.
	First   paxosgroup.Slot            `json:"first"`
	Further map[string]paxosgroup.Slot `json:"further,omitempty"`
	// Shards has, for each other log, the slot after which the first database goes on.
	Shards map[paxosgroup.GroupID]paxosgroup.Slot `json:"shards,omitempty"`
}

// PositionName names the position of a database in the log of a secondary shard.
func PositionName(inc paxosgroup.Incarnation, group paxosgroup.GroupID) string {
	return fmt.Sprintf("%s_%d", InstanceName(inc), group)
}

// Adopt carries an adoption out, and leaves the databases closed. It can be repeated until replay has
// begun. prepare gives a database the id of the cluster.
func (db *Server) Adopt(ctx context.Context, a Adoption, clusterID uint64, region string, prepare func(*pgx.Conn) error) error {
	present, err := db.Further(ctx)
	if err != nil {
		return err
	}
	sessions, err := db.enterAll(ctx, present)
	defer func() {
		for _, conn := range sessions {
			pgsession.Close(conn)
		}
	}()
	if err != nil {
		return err
	}
	defer db.WatchStranded(ctx)() // a commit that waits in any database would hold up the new replication slot
	first := sessions[0]
	level, err := catalog.ReadLevel(ctx, first)
	if err != nil {
		return err
	}
	if err := prepareAdopted(ctx, first, prepare); err != nil {
		return err
	}
	instance := InstanceName(a.Incarnation)
	// The origins say which databases are replicated, and the server may have no room for a second set.
	if _, err := first.Exec(ctx, "UPDATE pg_replication_origin SET roname = replace(roname, $1, $2) WHERE starts_with(roname, $1)", InstanceName(a.Former), instance); err != nil {
		return fmt.Errorf("rename the replication origins: %w", err)
	}
	if err := db.SetUp(ctx, first, clusterID, region, a.Incarnation, a.First, level, SetUpPatience); err != nil {
		return err
	}
	if err := sequence.Remember(ctx, first); err != nil {
		return err
	}
	for group, slot := range a.Shards {
		if err := catalog.SetPosition(ctx, first, PositionName(a.Incarnation, group), uint64(slot)); err != nil {
			return err
		}
	}
	for i, d := range present {
		setUp := FurtherSetUp{ClusterID: clusterID, Region: region, Incarnation: a.Incarnation, ID: d.ID, LogLevel: level}
		if err := SetOrigin(ctx, first, d.Origin(instance), a.Further[d.ID.String()]); err != nil {
			return err
		}
		if err := db.In(d.Name).adoptFurther(ctx, sessions[1+i], setUp, prepare); err != nil {
			return fmt.Errorf("database %q: %w", d.Name, err)
		}
	}
	// Only a commit flushes the origins' new positions, and the caller is about to discard the Adoption that has them.
	_, err = catalog.Nudge(ctx, first)
	return err
}

// enterAll opens a session in the first database and in each further one, in this order, and then closes the databases.
// While they admit the sidecar they admit every superuser, so all sessions are opened before any work begins.
// After an error it returns the sessions that it has opened.
func (db *Server) enterAll(ctx context.Context, present []catalog.Database) (sessions []*pgx.Conn, err error) {
	if err := db.ShutOut(ctx); err != nil {
		return nil, err
	}
	if _, err := db.OpenForSession(ctx); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, db.ShutOut(ctx)) }()
	databases := []*Server{db}
	for _, d := range present {
		databases = append(databases, db.In(d.Name))
	}
	for _, one := range databases {
		conn, err := one.Connect(ctx, purpose.SetUp)
		if err != nil {
			return sessions, err
		}
		sessions = append(sessions, conn)
	}
	return sessions, nil
}

func (db *Server) adoptFurther(ctx context.Context, conn *pgx.Conn, setUp FurtherSetUp, prepare func(*pgx.Conn) error) error {
	if err := prepareAdopted(ctx, conn, prepare); err != nil {
		return err
	}
	if _, err := db.SetUpFurther(ctx, conn, setUp); err != nil {
		return err
	}
	return sequence.Remember(ctx, conn)
}

// prepareAdopted precedes a database's new replication slot. The former leader's fences may still be open, and a
// superuser who got in later and committed behind the slot would make the database divergent again.
func prepareAdopted(ctx context.Context, conn *pgx.Conn, prepare func(*pgx.Conn) error) error {
	if err := catalog.CloseAllFences(ctx, conn); err != nil {
		return err
	}
	return prepare(conn)
}
