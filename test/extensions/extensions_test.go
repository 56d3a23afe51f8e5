package extensions

import (
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgversion"
	"quorate/test/cluster"
	"quorate/test/skip"
)

var (
	first    = flag.Uint64("extensions.seed", 1, "the first seed")
	seeds    = flag.Uint64("extensions.seeds", 1, "how many seeds to try")
	with     = flag.String("extensions.with", "", "use these `extensions` too, which must be installed: pg_partman, pg_cron, vector")
	only     = flag.String("extensions.only", "", "use only these `extensions`, and those that they require")
	programs = flag.String("extensions.programs", "", "run the program quorate of this `directory`, such as that of a release")
)

// thirdParty are the extensions that a round uses only on request.
var thirdParty = []string{"pg_partman", "pg_cron", "vector"}

// contrib has the extensions that come with some version of PostgreSQL, and spatial those of PostGIS.
var (
	contrib = strings.Fields(`adminpack amcheck autoinc bloom btree_gin btree_gist citext cube dblink dict_int dict_xsyn earthdistance file_fdw fuzzystrmatch hstore
		insert_username intagg intarray isn lo ltree moddatetime old_snapshot pageinspect pg_buffercache pg_freespacemap pg_logicalinspect pg_prewarm pg_stat_statements
		pg_surgery pg_trgm pg_visibility pg_walinspect pgcrypto pgrowlocks pgstattuple postgres_fdw refint seg sslinfo tablefunc tcn tsm_system_rows tsm_system_time
		unaccent uuid-ossp xml2`)
	spatial = strings.Fields("address_standardizer address_standardizer_data_us postgis postgis_raster postgis_sfcgal postgis_tiger_geocoder postgis_topology")
)

func TestMain(m *testing.M) { postgrestest.Run(m) }

// chosen returns the extensions of a round. Debian's PostgreSQL 15, on which CI runs, must have PostGIS.
func chosen(t *testing.T) (names []string) {
	if *only != "" {
		return strings.Split(*only, ",")
	}
	t.Run("choice", func(t *testing.T) {
		conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
		rows, _ := conn.Query(t.Context(), "SELECT name::text FROM pg_available_extensions WHERE name = ANY ($1) ORDER BY name", slices.Concat(contrib, spatial))
		var err error
		if names, err = pgx.CollectRows(rows, pgx.RowTo[string]); err != nil {
			t.Fatal(err)
		}
		switch {
		case slices.Contains(names, "postgis"):
		case pgversion.Major(conn.PgConn().ParameterStatus("server_version")) == 15:
			skip.Because(t, skip.NoProgram, "PostGIS, which test/versions/extensions.sh postgis installs")
		default:
			skip.Because(t, skip.NoThirdParty, "PostGIS")
		}
	})
	return append(names, strings.FieldsFunc(*with, func(c rune) bool { return c == ',' })...)
}

// TestExtensions checks the property that doc.go states.
func TestExtensions(t *testing.T) {
	skip.Unless(t, skip.Generated)
	if *programs != "" {
		t.Setenv(cluster.DaemonVariable, filepath.Join(*programs, "quorate"))
	}
	names := chosen(t)
	for seed := *first; seed < *first+*seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { play(t, seed, slices.Clone(names)) })
	}
}

func play(t *testing.T, seed uint64, names []string) {
	t.Logf("repeat with: go test ./test/extensions -extensions.seed=%d -extensions.with=%s -extensions.only=%s", seed, *with, *only)
	r := start(t, seed, names)
	images := map[string]string{"restore of the whole log": r.newestImage()}
	r.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	for _, name := range names {
		r.create(name)
	}
	r.must(setPath) // Some scripts change it.
	for _, name := range r.created {
		r.use(name)
	}
	r.work()
	r.Backup(true)
	images["restore of an image"] = r.newestImage()
	r.withBacklog(r.work)

	// The restores come first, because a follower that has stopped ends the round, and would hide their faults.
	t.Run("pg_dump", r.requireDumpable)
	r.requireRestores(images)
	if r.requireEqual("after replay"); t.Failed() {
		return
	}

	r.loseCommit(r.lostWork())
	r.requireEqual("after a repair")

	fresh := pick(r, r.Others(r.leader))
	r.replace(fresh)
	r.HandOver(fresh)
	r.follow(fresh)
	r.work()
	r.requireEqual("under a leader that was seeded")
	t.Logf("%d extensions, %d statements accepted, %d refused, %d probes", len(r.created), r.accepted, r.refused, r.probes)
}
