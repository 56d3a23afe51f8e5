package replay

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/sqltext"
)

// emit writes an application's message to this server's WAL, after the rows that preceded it, so
// that the region's replication slots have it.
func (a *applier) emit(c *entry.Change) error {
	if a.touched != nil && a.touched.collecting {
		return nil // the WAL of a commit that is being undone cannot be taken back
	}
	if err := a.sendRuns(); err != nil {
		return err
	}
	params := [][]byte{append([]byte{}, c.Prefix...), hex.AppendEncode([]byte(`\x`), c.Content)}
	return a.pl.query("SELECT pg_catalog.pg_logical_emit_message(true, $1::pg_catalog.text, $2::pg_catalog.bytea)", params, expectation{anyRows: true})
}

// largeObject applies a change of a large object. No row depends on a large object, so runs stay as they are.
func (a *applier) largeObject(content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return unfit("it changed a large object")
	}
	return a.pl.query("SELECT quorate.replay_large_object($1)", [][]byte{content}, expectation{anyRows: true})
}

// setSequence repeats a setval. A repair need not undo one, because marks set the sequences.
func (a *applier) setSequence(content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return nil
	}
	return a.pl.query("SELECT quorate.replay_sequence($1)", [][]byte{content}, expectation{anyRows: true})
}

// queueAnalyze queues tables for ANALYZE, which package statistics runs beside replay.
func (a *applier) queueAnalyze(content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return nil
	}
	return a.pl.query("SELECT quorate.replay_analyze($1)", [][]byte{content}, expectation{anyRows: true})
}

// A database whose clients ask for the current snapshot keeps the leader's last snapshot, and the ids of the commits since.
// Both change in the transaction of the batch. See snapshots.sql in package catalog.

// takeSnapshot applies a message with entry.SnapshotPrefix. A repair need not undo one, because the next one replaces it.
func (a *applier) takeSnapshot(content []byte) error {
	if !a.s.notesMoves || a.touched != nil && a.touched.collecting {
		return nil
	}
	a.s.unasked = false
	a.snapshotSlots = append(a.snapshotSlots, a.slot)
	return a.pl.query("SELECT quorate.replay_snapshot($1, $2)", [][]byte{content, strconv.AppendUint(nil, a.slot, 10)}, expectation{anyRows: true})
}

// noteCommits stores the ids of a batch's commits, in the transaction that conn is about to commit. It leaves out the commits
// that have only sent a snapshot, because each noted commit asks for another snapshot.
func (s *Session) noteCommits(ctx context.Context, conn *pgx.Conn, batch []Transaction, snapshotSlots []uint64) error {
	if s.unasked || !s.notesMoves {
		return nil
	}
	var ids []uint64
	for i := range batch {
		if t := &batch[i]; t.Payload.Type.IsCommit() && !slices.Contains(snapshotSlots, t.Slot) {
			ids = append(ids, t.Payload.Header.Xid)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	const note = "SELECT NOT quorate.note_commits($1, $2::pg_catalog.numeric[], $3)"
	if err := conn.QueryRow(ctx, note, s.cfg.Shard, ids, batch[len(batch)-1].Slot).Scan(&s.unasked); err != nil {
		return fmt.Errorf("note the ids of the commits: %w", err)
	}
	return nil
}

// toldSettings are the settings that replay adopts. None changes how replay reads text:
// what capture writes is read the same way under all of them.
var toldSettings = []string{"TimeZone", "DateStyle", "IntervalStyle",
	"extra_float_digits", "bytea_output", "lc_time", "lc_numeric", "default_text_search_config"}

// session adopts the settings of the session that wrote the rows which follow. They
// stay until others arrive: tables without such a message do not depend on them.
func (a *applier) session(content []byte) error {
	if a.touched != nil && a.touched.collecting || string(content) == a.s.told {
		return nil
	}
	var settings map[string]string
	if err := json.Unmarshal(content, &settings); err != nil {
		return fmt.Errorf("decode the settings of a session: %w", err)
	}
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	var b strings.Builder
	b.WriteString("SAVEPOINT told;")
	for _, name := range toldSettings {
		if value, ok := settings[name]; ok {
			fmt.Fprintf(&b, "SET %s = %s;", name, sqltext.Literal(value))
		}
	}
	b.WriteString("RELEASE told")
	a.s.told = string(content)
	_, err := a.s.conn.PgConn().Exec(a.ctx, b.String()).ReadAll()
	if err == nil || !isRefusal(err) || a.s.conn.IsClosed() {
		return err
	}
	// For example a time zone or locale that this server lacks. Most functions give the
	// same result without it.
	a.s.cfg.Logger.Warn("cannot apply the settings of the session that wrote these rows, replaying them without", "slot", a.slot, "err", err)
	_, err = a.s.conn.PgConn().Exec(a.ctx, "ROLLBACK TO told; RELEASE told").ReadAll()
	return err
}

// restoreSession adopts the writing session's settings again after a command that has reset the session's
// settings.
func (a *applier) restoreSession() error {
	told := a.s.told
	if a.s.told = ""; told == "" {
		return nil
	}
	return a.session([]byte(told))
}

// loadPath finds the schemas in which functions of the table's indexes, statistics and generated columns may look
// for names. Many such functions use names without a schema, and found them through the search_path of the session
// that wrote the row. That path is not adopted, because any user could use it to make replay run a function of
// theirs. Instead it is composed of the schemas of the functions and of the table, public, and the schemas of
// owners whose code runs here anyway.
func (t *target) loadPath(ctx context.Context, conn *pgx.Conn) error {
	var schemas []string
	err := queryRow(ctx, conn, `
		WITH called AS (
			SELECT DISTINCT p.pronamespace, p.proowner FROM (
				SELECT d.adbin::text FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE d.adrelid = $1 AND a.attgenerated <> ''
				UNION ALL SELECT stxexprs::text FROM pg_statistic_ext WHERE stxrelid = $1
				UNION ALL SELECT concat(indexprs::text, indpred::text) FROM pg_index WHERE indrelid = $1) e (expression),
				regexp_matches(e.expression, ':(?:funcid|opfuncid) (\d+)', 'g') f JOIN pg_proc p ON p.oid = f[1]::oid JOIN pg_language l ON l.oid = p.prolang
			 WHERE l.lanname NOT IN ('internal', 'c')),
		trusted AS (
			SELECT oid FROM pg_roles WHERE rolsuper OR rolname = 'pg_database_owner'
			UNION SELECT datdba FROM pg_database WHERE datname = current_database()
			UNION SELECT proowner FROM called UNION SELECT relowner FROM pg_class WHERE oid = $1)
		SELECT coalesce(array_agg(quote_ident(n.nspname) ORDER BY n.oid IN (SELECT pronamespace FROM called) DESC, n.oid = c.relnamespace DESC, n.oid), '{}')
		  FROM pg_namespace n, pg_class c
		 WHERE c.oid = $1 AND EXISTS (SELECT FROM called) AND n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', $2, $3)
		   AND (n.nspowner IN (SELECT oid FROM trusted) OR n.nspname = 'public' OR n.oid = c.relnamespace OR n.oid IN (SELECT pronamespace FROM called))`,
		t.oid, entry.LocalSchema, entry.FenceSchema).Scan(&schemas)
	if err != nil {
		return fmt.Errorf("find the functions of table %s: %w", t.shown, err)
	}
	if len(schemas) > 0 {
		t.path = narrowPath + ", " + strings.Join(schemas, ", ")
	}
	return nil
}

// Anyone who can create functions in one of the schemas of a table's path could have replay call theirs instead of
// PostgreSQL's: that pg_catalog comes first does not help if the types of another function's arguments fit better.
// So the path is wide only while rows are written, by statements that name what they call with its schema. All
// other statements run after drain, which narrows it. Each table has its own path: the tables of two tenants may
// call a function of the same name, which differs between their schemas.
const narrowPath = "pg_catalog"

func (t *target) searchPath() string { return cmp.Or(t.path, narrowPath) }
