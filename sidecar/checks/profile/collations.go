package profile

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/preflight"
	"quorate/sidecar/status/health"
)

// collationsName stands for the versions of collations in postgres.intended_differences.
const collationsName = "collations"

// collationsShown bounds the collations that HEALTH names. One library has many.
const collationsShown = 3

// collations is their state in the replicated databases.
type collations struct {
	versions map[string]string // see profilepb.Profile
	stale    []health.Problem  // one for each collation that has changed under its indexes
	// informationSchema has the result of readInformationSchema for each database. It shares the sessions of this reading.
	informationSchema map[string]string
}

// readCollations reads the first database, to which conn leads, and the further ones.
func readCollations(ctx context.Context, conn *pgx.Conn) (collations, error) {
	c := collations{versions: map[string]string{}, informationSchema: map[string]string{}}
	changed, err := c.read(ctx, conn, "")
	if err != nil {
		return collations{}, err
	}
	further, err := preflight.Further(ctx, conn)
	if err != nil {
		return collations{}, err
	}
	more, err := preflight.InFurther(ctx, conn, further, func(ctx context.Context, other *pgx.Conn) ([]preflight.Problem, error) {
		return c.read(ctx, other, " in database "+other.Config().Database)
	})
	for _, p := range append(changed, more...) {
		if p.Fatal {
			c.stale = append(c.stale, health.Of(p.Text, p.SQL()))
		}
	}
	return c, err
}

// read adds the versions of one database, with a suffix after each name, and returns the collations that have changed.
func (c collations) read(ctx context.Context, conn *pgx.Conn, suffix string) ([]preflight.Problem, error) {
	changed, err := preflight.ChangedCollations(ctx, conn)
	if err != nil {
		return nil, err
	}
	if c.informationSchema["database "+conn.Config().Database], err = readInformationSchema(ctx, conn); err != nil {
		return nil, err
	}
	rows, err := conn.Query(ctx, `SELECT name, version FROM (
			SELECT 'the database''s collation', pg_database_collation_actual_version(oid) FROM pg_database WHERE datname = current_database()
			UNION ALL
			SELECT format('%s.%I', collnamespace::regnamespace, collname), pg_collation_actual_version(oid) FROM pg_collation
			WHERE collprovider <> 'd' AND oid = ANY (ARRAY (SELECT DISTINCT unnest(indcollation::oid[]) FROM pg_index))) c (name, version)
		WHERE version IS NOT NULL`)
	if err != nil {
		return nil, err
	}
	var name, version string
	_, err = pgx.ForEachRow(rows, []any{&name, &version}, func() error {
		c.versions[name+suffix] = version
		return nil
	})
	return changed, err
}

// compareCollations names collations whose libraries differ. The indexes of both regions may be sound, and ORDER BY
// may still give other results.
func (c comparison) compareCollations() health.Problem {
	var differences []string
	for _, name := range slices.Sorted(maps.Keys(c.here.GetCollations())) {
		here, there := c.here.GetCollations()[name], c.there.GetCollations()[name]
		if there != "" && here != there && len(differences) < collationsShown {
			differences = append(differences, fmt.Sprintf("%s has version %s here and %s there", name, here, there))
		}
	}
	if len(differences) == 0 || c.intended(collationsName) {
		return health.Problem{}
	}
	return health.Of(fmt.Sprintf("text may sort differently than on the leader %s: %s: use the same operating system, or list %s in %s",
		c.leader, strings.Join(differences, ", "), collationsName, intendedKey),
		`-- see "Upgrade the operating system" in docs/guides/maintenance.md`)
}
