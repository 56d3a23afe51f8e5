package snapshot

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestExtensionsAfterOIDsWrapped: an extension has a lower OID than the one that it requires, which is in another schema.
func TestExtensionsAfterOIDsWrapped(t *testing.T) {
	src := postgrestest.StartWorn(t, postgres.Wear{}, nil)
	conn := postgrestest.Connect(t, src, "postgres")
	postgrestest.Exec(t, conn, "CREATE SCHEMA extensions", "CREATE EXTENSION cube SCHEMA extensions", "CREATE TABLE places (at extensions.cube)", "INSERT INTO places VALUES ('(1, 2)')")
	conn.Close(t.Context())
	postgrestest.SetNextOID(t, src, 20000)
	conn = postgrestest.Connect(t, src, "postgres")
	postgrestest.Exec(t, conn, "CREATE EXTENSION earthdistance")
	if first := one[string](t, conn, "SELECT extname::text FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY oid LIMIT 1"); first != "earthdistance" {
		t.Fatalf("%s has the lowest OID", first)
	}

	postgrestest.Exec(t, conn, "CREATE DATABASE copy TEMPLATE template0")
	if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN("postgres")}, 1<<20), src.DSN("copy"))); err != nil {
		t.Fatal(err)
	}
	const schemas = "SELECT string_agg(extname || ' in ' || extnamespace::regnamespace, ', ' ORDER BY extname) FROM pg_extension"
	if got, want := one[string](t, postgrestest.Connect(t, src, "copy"), schemas), one[string](t, conn, schemas); got != want {
		t.Errorf("the copy has %s, want %s", got, want)
	}
}

// contrib are extensions of PostgreSQL's own that have types.
var contrib = []string{"citext", "cube", "earthdistance", "hstore", "lo", "ltree", "seg"}

// TestDrawnExtensions creates extensions in a drawn order and in drawn schemas, while the server's OIDs wrap. A table has
// a column of each of their types. The copy must have all of these in the same schemas.
func TestDrawnExtensions(t *testing.T) {
	const (
		creatable = `SELECT array_agg(DISTINCT name::text) FROM pg_available_extension_versions, (SELECT array_agg(extname) FROM pg_extension) e (present)
			WHERE name = ANY ($1) AND name <> ALL (present) AND coalesce(requires, '{}') <@ present`
		table = `SELECT format('CREATE TABLE everything (%s)', string_agg(format('%I %s', typname, t.oid::regtype), ', '))
			FROM pg_type t JOIN pg_depend d ON (d.classid, d.objid, d.deptype) = (t.tableoid, t.oid, 'e')`
		places = `SELECT string_agg(place, ', ' ORDER BY place COLLATE "C") FROM (SELECT extname || ' in ' || extnamespace::regnamespace FROM pg_extension
			UNION ALL SELECT atttypid::regtype::text FROM pg_attribute WHERE attrelid = 'everything'::regclass) p (place)`
	)
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			src := postgrestest.StartWorn(t, postgres.Wear{Seed: t.Name(), OIDs: 1000}, nil)
			conn := postgrestest.Connect(t, src, "postgres")
			for range contrib {
				var names []string
				if err := conn.QueryRow(t.Context(), creatable, contrib).Scan(&names); err != nil {
					t.Fatal(err)
				}
				postgrestest.Exec(t, conn, fmt.Sprintf("CREATE SCHEMA IF NOT EXISTS s%d; CREATE EXTENSION %s SCHEMA s%[1]d", r.IntN(4), names[r.IntN(len(names))]))
			}
			postgrestest.Exec(t, conn, one[string](t, conn, table), "CREATE DATABASE copy TEMPLATE template0")
			if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN("postgres")}, 1<<20), src.DSN("copy"))); err != nil {
				t.Fatal(err)
			}
			if got, want := one[string](t, postgrestest.Connect(t, src, "copy"), places), one[string](t, conn, places); got != want {
				t.Errorf("the copy has %s, want %s", got, want)
			}
		})
	}
}

// The input of a geography looks its SRID up in spatial_ref_sys. The other tables are newer, so the image lists them first.
func TestValuesWhoseInputReadsATableOfAnExtension(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	client := postgrestest.Connect(t, src, db)
	postgrestest.SkipWithoutExtension(t, client, "postgis")
	postgrestest.Exec(t, client, "CREATE EXTENSION postgis", "CREATE EXTENSION postgis_topology",
		"INSERT INTO spatial_ref_sys SELECT 990000, 'own', 1, srtext, proj4text FROM spatial_ref_sys WHERE srid = 4269",
		"CREATE TABLE places (nad83 geography(Point, 4269), own geography)", "INSERT INTO places VALUES ('SRID=4269;POINT(-100 40)', 'SRID=990000;POINT(1 2)')",
		"CREATE TABLE typed (own geography(Point, 990000) DEFAULT 'SRID=990000;POINT(3 4)')",
		"CREATE INDEX ON places ((1)) WHERE ST_DWithin(own, 'SRID=990000;POINT(1 1)'::geography, 5)",
		"CREATE TABLE member AS TABLE places", "ALTER EXTENSION postgis_topology ADD TABLE member")
	dest := newWritable(t, dst, "d")
	cfg := loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), dst.DSN(dest))
	cfg.Streams = 1
	if _, err := Load(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	want, got := hashes(t, client), hashes(t, postgrestest.Connect(t, dst, dest))
	got["public.geography_columns"] = want["public.geography_columns"] // this view shows the name of the database
	compare(t, want, got)

	cfg = loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), dst.DSN(newWritable(t, dst, "try")))
	cfg.Create = func(context.Context, Manifest) error { return nil }
	if err := TrySchema(t.Context(), src.DSN(db), cfg); err != nil {
		t.Errorf("the trial of the schema: %v", err)
	}
}
