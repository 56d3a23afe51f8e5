package replay

import (
	"errors"
	"flag"
	"math/rand/v2"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

var (
	oldSnapshotSeed  = flag.Uint64("oldsnapshot.seed", 1, "seed of the generated pairs of a change and a command with an older snapshot")
	oldSnapshotPairs = flag.Int("oldsnapshot.pairs", 20, "how many such pairs to generate")
)

const oldSnapshotSchema = `DROP SCHEMA public CASCADE; CREATE SCHEMA public;
	CREATE TABLE t (id int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (id * 2) STORED, day date DEFAULT '2000-01-01');
	CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parts FOR VALUES IN (1);
	CREATE TABLE loose (id int PRIMARY KEY); CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE source (id int PRIMARY KEY);
	INSERT INTO t VALUES (1, 1), (2, 2); INSERT INTO parts VALUES (1); INSERT INTO loose VALUES (2); INSERT INTO parent VALUES (1); INSERT INTO source VALUES (1);
	CREATE MATERIALIZED VIEW m AS SELECT id FROM source; CREATE UNIQUE INDEX ON m (id);
	CREATE POLICY recent ON t USING (true); CREATE MATERIALIZED VIEW unfilled AS SELECT id FROM source WITH NO DATA;
	CREATE FUNCTION drawn() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
	CREATE FUNCTION behind(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
	CREATE DOMAIN derived AS int DEFAULT behind(1); CREATE OPERATOR !!! (RIGHTARG = int, FUNCTION = behind)`

// snapshotPair is a command, and what another session commits between its transaction's snapshot and the command.
type snapshotPair struct {
	meanwhile, command string
	refused            bool
}

const (
	addRandom  = "ALTER TABLE t ADD r float8 DEFAULT random()"
	randomBody = " RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN random() * 1e9; END'"
	newFunc    = "CREATE FUNCTION fresh()" + randomBody
	refreshNow = "REFRESH MATERIALIZED VIEW CONCURRENTLY m"
)

var snapshotPairs = []snapshotPair{
	{"ALTER TABLE t ADD newer int DEFAULT 7", addRandom, true},
	{"ALTER TABLE t SET UNLOGGED, ADD newer int", "ALTER TABLE t SET LOGGED", true},
	{"ALTER TABLE t DROP n", addRandom, true},
	{"ALTER TABLE t RENAME n TO k", addRandom, true},
	{"ALTER TABLE t ALTER twice DROP EXPRESSION", addRandom, true},
	{"GRANT UPDATE (n) ON t TO PUBLIC", "ALTER TABLE t ALTER n TYPE bigint USING random() * 1e9", true},
	{"ALTER TABLE t RENAME TO u; ALTER TABLE loose RENAME TO t", "ALTER TABLE u ADD r float8 DEFAULT random()", true},
	{"ALTER TABLE t ALTER day SET DEFAULT '2001-01-01'", "ALTER TABLE t ADD since date DEFAULT 'today'", true},
	{newFunc, "ALTER TABLE t ADD f int DEFAULT fresh()", true},
	{newFunc, "ALTER TABLE t ALTER n TYPE bigint USING fresh()", true},
	{"CREATE OR REPLACE FUNCTION drawn()" + randomBody, "ALTER TABLE t ADD d int DEFAULT drawn()", true},
	{"CREATE DOMAIN chance AS float8 DEFAULT random()", "ALTER TABLE t ADD c chance", true},
	{"ALTER TABLE parts ATTACH PARTITION loose FOR VALUES IN (2)", "ALTER TABLE parts ADD at timestamptz DEFAULT now()", true},
	{"ALTER TABLE part RENAME TO renamed", "ALTER TABLE parts ADD r float8 DEFAULT random()", true},
	{"ALTER TABLE loose INHERIT parent", "ALTER TABLE parent ADD at timestamptz DEFAULT now()", true},
	{"CREATE UNLOGGED TABLE young (id int PRIMARY KEY); INSERT INTO young VALUES (1); DROP TABLE loose; ALTER TABLE young RENAME TO loose", "ALTER TABLE loose SET LOGGED", true},
	{"INSERT INTO source VALUES (2); " + refreshNow, refreshNow, true},
	{"CREATE MATERIALIZED VIEW late AS SELECT random() AS id; CREATE UNIQUE INDEX ON late (id)", "REFRESH MATERIALIZED VIEW CONCURRENTLY late", true},

	{"CREATE OR REPLACE FUNCTION behind(int)" + randomBody, "ALTER TABLE t ADD c derived", false},
	{"CREATE OR REPLACE FUNCTION behind(int)" + randomBody, "ALTER TABLE t ADD o int DEFAULT !!! 1", false},
	{"CREATE OR REPLACE FUNCTION behind(int)" + randomBody, "ALTER TABLE t ALTER n TYPE bigint USING !!! n", false},
	{"ALTER POLICY recent ON t USING (day > '2001-01-01')", "ALTER POLICY recent ON t USING (day > 'today')", false},
	{"REFRESH MATERIALIZED VIEW unfilled", "REFRESH MATERIALIZED VIEW unfilled", false},
	{"CREATE TYPE mood AS ENUM ('up')", "CREATE TABLE made AS SELECT 1 AS id, 'up'::mood AS m", false},
	{"ALTER TABLE loose ADD newer int", "ALTER TABLE loose ADD plain int", false},
	{"ALTER TABLE t ADD newer int", "ALTER TABLE t ADD plain int", true}, // the report of its generated column names the columns
	{"ALTER TABLE t SET UNLOGGED; INSERT INTO t VALUES (3, 3)", "ALTER TABLE t SET LOGGED", false},
	{"GRANT SELECT ON t TO PUBLIC; INSERT INTO t VALUES (3, 3)", addRandom, false},
	{"ALTER TABLE loose ADD newer int; CREATE TABLE elsewhere AS SELECT 1 AS id", addRandom, false},
}

// TestCommandsWithOldSnapshots: a command above READ COMMITTED either has the same result in the follower, or fails
// with 40001 and succeeds when it is repeated.
func TestCommandsWithOldSnapshots(t *testing.T) {
	p, s := installed(t)
	client := postgrestest.Connect(t, p.server, p.sourceDB)
	for _, pair := range snapshotPairs {
		if code := p.afterSnapshot(s, client, "REPEATABLE READ", pair); pair.refused && code != "40001" || !pair.refused && code != "" {
			t.Errorf("%+v: SQLSTATE %q", pair, code)
		}
	}
	random := rand.New(rand.NewPCG(*oldSnapshotSeed, 0))
	for range *oldSnapshotPairs {
		pair := snapshotPair{meanwhile: snapshotPairs[random.IntN(len(snapshotPairs))].meanwhile, command: snapshotPairs[random.IntN(len(snapshotPairs))].command}
		p.afterSnapshot(s, client, []string{"REPEATABLE READ", "SERIALIZABLE"}[random.IntN(2)], pair)
	}
}

// afterSnapshot plays a pair, repeats a command that has failed, and compares the databases. It returns the SQLSTATE of the
// first attempt, which is empty for success.
func (p *pair) afterSnapshot(s *Session, client *pgx.Conn, level string, pair snapshotPair) string {
	p.t.Helper()
	p.t.Logf("%s: %+v", level, pair)
	begin := "BEGIN ISOLATION LEVEL " + level + "; SELECT"
	commit := func() string {
		_, err := client.Exec(p.t.Context(), pair.command+"; COMMIT")
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
			postgrestest.Exec(p.t, client, "ROLLBACK")
			return pg.Code
		} else if err != nil {
			p.t.Fatal(err)
		}
		return ""
	}
	p.carried(s, oldSnapshotSchema)
	postgrestest.Exec(p.t, client, begin)
	p.do(pair.meanwhile)
	first := commit()
	if first != "" {
		postgrestest.Exec(p.t, client, begin)
		// A generated command may be wrong by itself, and then fails in the same way again.
		if again := commit(); again == "40001" || again != first && (first != "40001" || again != "") {
			p.t.Errorf("%+v: SQLSTATE %q, and with a new snapshot %q", pair, first, again)
		}
	}
	p.carried(s, "SELECT")
	return first
}
