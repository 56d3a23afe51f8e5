package chaos

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
)

// putAside matches a dropped role that one server cannot drop, if it has no attributes, password, settings or memberships.
var putAside = regexp.MustCompile(`(?m)^\(quorate_dropped_\d+,f,t,f,f,f,-?\d+,,f,,,\)$\n?`)

const largeObjectsState = `SELECT coalesce(string_agg(concat_ws(' ', m.oid, m.lomowner::regrole, md5(lo_get(m.oid)),
	ARRAY(SELECT a::text FROM unnest(coalesce(m.lomacl, acldefault('L', m.lomowner))) a ORDER BY 1)), E'\n' ORDER BY m.oid), '') FROM pg_largeobject_metadata m`

// everythingIn returns a database's rows, its schema with owners and grants, its large objects, and the server's roles.
func everythingIn(ctx context.Context, dsn string) (cluster.State, error) {
	state, err := cluster.StateOf(ctx, dsn)
	if err != nil {
		return nil, err
	}
	state["the roles"] = strings.TrimSpace(putAside.ReplaceAllString(state["the roles"], ""))
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	var objects string
	err = conn.QueryRow(ctx, largeObjectsState).Scan(&objects)
	state["the large objects"] = objects
	return state, err
}

// hasEverything returns an error unless a database has exactly this state.
func hasEverything(ctx context.Context, dsn string, want cluster.State) error {
	got, err := everythingIn(ctx, dsn)
	if err != nil {
		return err
	}
	return want.Compare(got)
}

// checkEverything compares all regions with the leader, and returns the leader's state if they are equal.
// Roles reach a region a moment after its rows, and a change that was made in one region alone is set back within seconds.
func (r *run) checkEverything(ctx context.Context) (want cluster.State) {
	lead := r.Leader()
	for _, region := range r.Others(lead) {
		err := r.eventually(ctx, *within, func(ctx context.Context) (err error) {
			if want == nil {
				if want, err = everythingIn(ctx, r.DSN(lead)); err != nil {
					want = nil
					return fmt.Errorf("read %s: %w", lead, err)
				}
			}
			if err = hasEverything(ctx, r.DSN(region), want); err != nil {
				want = nil
			}
			return err
		})
		if err != nil {
			r.fail("%s does not equal the leader %s: %v", region, lead, err)
			return nil
		}
	}
	return want
}

// restoreEverything restores the end of the archive, with the roles, and compares that with the regions' state.
func (r *run) restoreEverything(ctx context.Context, want cluster.State) {
	r.Backup(false)
	dsn := cluster.Spare(r.t).DSN("latest")
	out, err := r.Restore(dsn, r.restoreFlags("--latest", "--roles")...)
	r.note("%s", out)
	if err == nil {
		err = hasEverything(ctx, dsn, want)
	}
	if err != nil {
		r.violate("the restore of the latest state does not equal the regions: %v", err)
	}
	r.count("restores", 1)
}
