package replay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/sqltext"
	"quorate/replication/typinput"
	"quorate/replication/verify"
)

// command runs something that may change anything, including the session's settings.
func (a *applier) command(name string, run func(context.Context, *pgx.Conn, []byte) error, content []byte) error {
	return a.taggedCommand(name, "", run, content)
}

// taggedCommand is command for a schema change whose tag is known, which may keep the plans of some tables.
func (a *applier) taggedCommand(name, tag string, run func(context.Context, *pgx.Conn, []byte) error, content []byte) error {
	if a.touched != nil {
		// In the log, the command may read rows that are missing here, or change their
		// structure.
		return errSchemaChanged
	}
	if a.admit == nil && name != verify.Command {
		a.changedSchema = true
		a.s.abandonSchemaChanges(nil) // otherwise the command might wait for the schema changes that run ahead
	}
	if err := a.beforeCommand(); err != nil {
		return err
	}
	a.stopPrefetch()
	defer a.s.beginStep()()
	if err := run(a.ctx, a.s.conn, content); err != nil {
		// Unless the connection broke or another session is in the way, the command
		// would fail again, for example because of a missing role.
		if isLockConflict(err) || a.s.conn.IsClosed() || a.ctx.Err() != nil || isRefusal(err) && !isConflict(err) {
			return fmt.Errorf("%s: %w", name, err)
		}
		return &ConflictError{Slot: a.slot, Want: "the " + name + " to apply", Err: err}
	}
	if status := a.s.conn.PgConn().TxStatus(); status != 'T' {
		return fmt.Errorf("%s left the transaction in state %q", name, status)
	}
	if err := a.s.afterCommand(a.ctx, a.mayKeepPlans(tag)); err != nil {
		return fmt.Errorf("restore the session after: %s: %w", name, err)
	}
	a.pl.plans = a.s.plans
	return a.restoreSession()
}

// sendHeld sends the rows and marks that were held back, and gives the tables back what replay has taken from them.
func (a *applier) sendHeld() error {
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.sendMarks(); err != nil {
		return err
	}
	return a.putBack()
}

// beforeCommand is settle, and gives the tables and the planner back what replay has taken from them. For a
// command that begins its transaction, that is one round trip.
func (a *applier) beforeCommand() error {
	if err := a.sendHeld(); err != nil {
		return err
	}
	if err := a.pl.query(planningDefault, nil, expectation{anyRows: true}); err != nil {
		return err
	}
	return a.pl.drain()
}

// afterCommand restores the settings, and forgets what was derived from the schema: with keep, only of the tables
// that the command may have changed.
func (s *Session) afterCommand(ctx context.Context, keep bool) error {
	if s.restoring == "" {
		s.restoring = s.cfg.restoreSettings() + "; " + listPrepared
	}
	sql := s.restoring
	if keep {
		sql += "; " + listLocked
	}
	results, err := s.conn.PgConn().Exec(ctx, sql).ReadAll()
	if err != nil {
		return err
	}
	last := len(results) - 1
	if keep {
		return s.forgetDerived(ctx, results[last-1].Rows, s.plans.untouched(results[last].Rows))
	}
	return s.forgetDerived(ctx, results[last].Rows, nil)
}

// state applies a message that describes a current state, such as a setting.
func (a *applier) state(name string, apply func(context.Context, *pgx.Conn, []byte) error, content []byte) error {
	if a.touched != nil && a.touched.collecting {
		return nil
	}
	if err := a.settle(); err != nil {
		return err
	}
	a.stopPrefetch()
	if err := apply(a.ctx, a.s.conn, content); err != nil {
		if isCode(err, "QR002") { // see quorate.remember_roles
			return &ConflictError{Slot: a.slot, Want: "the " + name + " to apply", Err: err}
		}
		return fmt.Errorf("%s: %w", name, err)
	}
	if status := a.s.conn.PgConn().TxStatus(); status != 'T' {
		return fmt.Errorf("%s left the transaction in state %q", name, status)
	}
	if a.touched != nil {
		return nil // a repair refers to tables by their plans, which are forgotten at its end
	}
	if err := a.s.forgetPlans(a.ctx); err != nil { // the command may have created an index
		return err
	}
	a.pl.plans = a.s.plans
	return nil
}

// place applies an entry about a shard. It changes the fences of tables.
func (a *applier) place(p *entry.Placement) error {
	if a.touched != nil || a.s.cfg.Place == nil {
		return unfit("shards were placed elsewhere")
	}
	if err := a.settle(); err != nil {
		return err
	}
	if err := a.putBack(); err != nil {
		return err
	}
	a.stopPrefetch()
	if err := a.s.cfg.Place(a.ctx, a.s.conn, p); err != nil {
		return a.at(err)
	}
	if err := a.s.forgetPlans(a.ctx); err != nil {
		return err
	}
	a.pl.plans = a.s.plans
	return a.restoreSession()
}

// settle brings the database to this point of the log, and waits for all answers.
func (a *applier) settle() error {
	if err := a.sendRuns(); err != nil {
		return err
	}
	if err := a.sendMarks(); err != nil {
		return err
	}
	return a.pl.drain()
}

// sendMarks sets sequences to their marks, and then moves them past the values that the marks do not cover.
func (a *applier) sendMarks() error {
	if len(a.marks) == 0 {
		return a.sendStored()
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	if a.s.cfg.Marks == nil {
		return fmt.Errorf("slot %d: no way to apply sequence marks", a.slot)
	}
	if err := a.s.cfg.Marks(a.ctx, a.s.conn, latest(a.marks)); err != nil {
		return fmt.Errorf("sequence marks up to slot %d: %w", a.slot, err)
	}
	a.marks = a.marks[:0]
	return a.sendStored()
}

// latest keeps the last mark of each sequence.
func latest(marks []entry.Mark) []entry.Mark {
	at := make(map[sequenceName]int, len(marks))
	var out []entry.Mark
	for _, m := range marks {
		if i, ok := at[sequenceName{m.Schema, m.Name}]; ok {
			out[i] = m
			continue
		}
		at[sequenceName{m.Schema, m.Name}] = len(out)
		out = append(out, m)
	}
	return out
}

// effects are what a schema change includes in addition to its command, so that every
// region gets the leader's result where running the command again could give another.
type effects struct {
	buildEffects
	Statement string            `json:"statement"`
	Settings  map[string]string `json:"settings"`
	// Computed are tables that the command rewrites without sending their rows, because their owner has asked for that.
	Computed []tableName `json:"computed"`
	// Empties are tables whose rows follow in separate messages.
	Empties []tableName `json:"empties"`
	// Referred are further tables whose rows follow. The command checks the foreign keys that refer to them, and so needs their rows.
	Referred []tableName `json:"referred"`
	// Missing are the values of a new column in rows that existed before it.
	Missing []missingValue `json:"missing"`
	// Unset are new columns in which the older rows have NULL, although the command has evaluated a default.
	Unset []missingValue `json:"unset"`
	// Fills are relations whose rows precede the command, by their oid in the region
	// that ran it.
	Fills []uint32 `json:"fills"`
	// Objects are what the command created or changed.
	Objects []struct {
		Type     string `json:"type"`
		Identity string `json:"identity"`
	} `json:"objects"`
}

type tableName struct {
	Schema string `json:"schema"`
	Table  string `json:"table"`
}

func (a *applier) ddl(c *entry.Change) error {
	if a.s.cfg.DDL == nil && a.touched == nil {
		return &ConflictError{Slot: a.slot, Want: "a way to apply schema changes"}
	}
	var e effects
	_ = json.Unmarshal(c.Content, &e) // DDL reports better what is wrong with it
	if adopted, err := a.adoptIndex(&e.buildEffects); adopted || err != nil {
		return err
	}
	if a.s.fallbacks.hollows[a.slot] { // no foreign key is checked then
		e.Empties = append(e.Empties, e.Referred...)
	}
	if a.touched == nil && len(e.Empties) > 0 {
		if err := a.settle(); err != nil {
			return err
		}
		for _, t := range e.Empties {
			if err := a.empty(t.Schema, t.Table); err != nil && !isMissing(err) { // the command may create it
				return err
			}
		}
	}
	values := slices.Concat(e.Missing, e.Unset)
	if err := a.noteNumbers(values); err != nil {
		return err
	}
	content := c.Content
	if a.s.fallbacks.skippedDefaults >= a.slot {
		var err error
		if content, err = a.withoutDefaults(&e, content); err != nil {
			return err
		}
	}
	var hollows []hollow
	if a.s.fallbacks.hollows[a.slot] {
		if err := a.settle(); err != nil {
			return err
		}
		var err error
		if hollows, err = a.hollowOut(&e); err != nil {
			return err
		}
	}
	if err := a.withoutDomainChecks(&e, func() error { return a.taggedCommand("schema change", e.Tag, a.s.cfg.DDL, content) }); err != nil {
		if len(e.newDefaults()) > 0 {
			a.s.fallbacks.refusedDefaults = a.slot
		}
		return err
	}
	if err := a.fillIn(hollows); err != nil {
		return err
	}
	for _, m := range values {
		if err := a.setMissing(m); err != nil {
			return err
		}
	}
	return a.fill(e.Fills)
}

// empty removes all rows of a table, even if others refer to them.
func (a *applier) empty(schema, table string) error {
	b, err := a.strip(schema, table, false)
	if err != nil {
		return err
	}
	if err := b.empty(a); err != nil {
		return err
	}
	return b.dress(a, true)
}

// runSilently runs a schema change that replay needs for its own work. The application's event triggers
// do not fire, not even those that are ENABLE ALWAYS, because what they wrote would be in this region alone.
func (a *applier) runSilently(sql string) error {
	var silenced *string
	if err := a.s.conn.QueryRow(a.ctx, "SELECT quorate.silence_event_triggers()::text").Scan(&silenced); err != nil {
		return fmt.Errorf("disable the application's event triggers: %w", err)
	}
	if _, err := a.s.conn.PgConn().Exec(a.ctx, sql).ReadAll(); err != nil || silenced == nil {
		return err
	}
	if _, err := a.s.conn.Exec(a.ctx, "SELECT quorate.wake_event_triggers($1)", *silenced); err != nil {
		return fmt.Errorf("enable the application's event triggers again: %w", err)
	}
	return nil
}

// To read a table's definition and to prepare its statements takes longer than most schema changes do. So replay keeps
// both where a command cannot have changed them. The server's locks decide that: a command locks each table and
// sequence that it changes, until the transaction ends. Types, functions, roles and schemas have no such locks. So only
// the commands in onRelations keep anything, and only of tables that are selfContained.

// onRelations has the tags of the commands that change nothing but relations, their parts, and what depends on them.
var onRelations = []string{
	"CREATE TABLE", "ALTER TABLE", "DROP TABLE", "CREATE INDEX", "DROP INDEX",
	"CREATE SEQUENCE", "ALTER SEQUENCE", "CREATE VIEW", "COMMENT",
}

const (
	// listLocked returns the relations that this transaction has locked, other than to write their rows. The weakest
	// lock counts too, because ALTER SEQUENCE … OWNED BY takes no other on the table.
	listLocked = `SELECT relation FROM pg_catalog.pg_lock_status() WHERE pid = pg_catalog.pg_backend_pid() AND relation >= 16384 AND mode <> 'RowExclusiveLock'`

	// lockListsMax is how many commands of one batch may keep plans. The list of locks grows with each command, so to
	// read it for all commands would make a restore in one transaction quadratic.
	lockListsMax = 16

	// unusedMax is for how many commands in a row plans are kept while no row needs one. To read the locks that often
	// costs as much as to make a plan again.
	unusedMax = 4

	// firstUserOID is FirstNormalObjectId: lower OIDs belong to what comes with the server.
	firstUserOID = 16384
)

// mayKeepPlans reports whether it is worth reading the locks after a command with this tag, and counts the reading.
func (a *applier) mayKeepPlans(tag string) bool {
	c := a.s.plans
	if a.lockLists >= lockListsMax || c.last == nil && c.unused >= unusedMax || !slices.Contains(onRelations, tag) {
		return false
	}
	for _, t := range c.targets {
		if t.selfContained {
			a.lockLists++
			return true
		}
	}
	return false
}

// untouched returns the tables that a command of onRelations cannot have changed. locked has the rows of listLocked.
func (c *planCache) untouched(locked [][][]byte) map[*target]bool {
	held := make(map[string]bool, len(locked))
	for _, row := range locked {
		held[string(row[0])] = true
	}
	isHeld := func(oid uint32) bool { return held[strconv.FormatUint(uint64(oid), 10)] }
	kept := make(map[*target]bool)
	for _, t := range c.targets {
		if t.selfContained && !isHeld(t.oid) && !slices.ContainsFunc(t.serials, func(s serial) bool { return isHeld(s.oid) }) {
			kept[t] = true
		}
	}
	return kept
}

// only returns a copy of the cache with only the tables in kept. The copy has its own counter of statements, by
// which the other shards of the connection notice that their statements are gone. The counter continues from the
// present value while names of statements are in use.
func (c *planCache) only(kept map[*target]bool) *planCache {
	next := newPlanCache(new(int))
	if len(kept) > 0 {
		*next.statements, next.unused = *c.statements, 1
		if c.last == nil {
			next.unused += c.unused
		}
	}
	for id, t := range c.targets {
		if kept[t] {
			next.targets[id] = t
		}
	}
	for rel, p := range c.plans {
		if kept[p.target] {
			next.plans[rel] = p
		}
	}
	return next
}

// ADD COLUMN … DEFAULT now() evaluates the default once, and PostgreSQL keeps the result in the catalog as the value of
// all rows from before the command. Here the command has given another result, so the leader's result takes its place.

// missingValue is what the rows of a table have in a column that is younger than they are.
type missingValue struct {
	tableName
	Column string  `json:"column"`
	Value  *string `json:"value"` // an array of one; nil: NULL

	before int16 // the number of the column of that name before the command; 0: there was none
}

// noteNumbers is called before the command. The leader cannot tell a column that this command has added from one that an
// earlier command of the transaction has changed, and its own table may have been rewritten since that column was added.
func (a *applier) noteNumbers(values []missingValue) error {
	if len(values) == 0 {
		return nil
	}
	if err := a.settle(); err != nil {
		return err
	}
	var tables, columns []string
	for _, m := range values {
		tables, columns = append(tables, pgx.Identifier{m.Schema, m.Table}.Sanitize()), append(columns, m.Column)
	}
	var numbers []int16
	err := a.s.conn.QueryRow(a.ctx, `SELECT ARRAY (
		SELECT coalesce((SELECT attnum FROM pg_attribute WHERE attrelid = to_regclass(m.relation) AND attname = m.name::name), 0::int2)
		  FROM unnest($1::text[], $2::text[]) m (relation, name))`, tables, columns).Scan(&numbers)
	if err != nil {
		return fmt.Errorf("look for the columns that a command adds: %w", err)
	}
	for i, number := range numbers {
		values[i].before = number
	}
	return nil
}

// setMissingSQL returns a row only if the value has changed: the commands that rebuild the indexes which may read the column.
const setMissingSQL = `UPDATE pg_attribute a SET atthasmissing = $4::text IS NOT NULL, attmissingval = array_in(textout($4), a.atttypid, a.atttypmod)
	 WHERE a.ctid = (SELECT ctid FROM (SELECT ctid, * FROM pg_attribute
	                                    WHERE attrelid = to_regclass(format('%I.%I', $1::text, $2::text)) AND attname = $3 AND attnum <> $5 OFFSET 0) own
	                  WHERE attmissingval::text COLLATE "C" IS DISTINCT FROM array_in(textout($4), atttypid, atttypmod)::text)
	RETURNING (SELECT coalesce(string_agg('REINDEX INDEX ' || i.indexrelid::regclass, '; '), '') FROM pg_index i
	            WHERE i.indrelid = a.attrelid
	              AND (a.attnum = ANY (i.indkey) OR concat(i.indexprs, i.indpred) ~ format(':varattno (?:0|%s) ', a.attnum)))`

// setMissing stores the leader's missingValue. The same command may have built an index of this region's value, as
// ADD PRIMARY KEY does. That index is built again.
func (a *applier) setMissing(m missingValue) error {
	shown := m.Schema + "." + m.Table
	if a.s.fallbacks.readsLeniently(shown) {
		if err := a.enableLenient(nil); err != nil {
			return err
		}
	}
	var rebuild string
	err := a.s.conn.QueryRow(a.ctx, setMissingSQL, m.Schema, m.Table, m.Column, m.Value, m.before).Scan(&rebuild)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case typinput.MayHelp(err):
		return &ConflictError{Slot: a.slot, Table: shown, Want: fmt.Sprintf("to accept the default of column %q", m.Column), Err: err}
	case err == nil && rebuild != "":
		err = a.runSilently(rebuild)
	}
	if err != nil {
		return fmt.Errorf("set what rows from before it have in column %q of %s: %w", m.Column, shown, err)
	}
	return nil
}

// The server evaluates the default of a new column, although this region then takes the leader's value. Here the default may
// raise an error, or give a value that a constraint refuses. Such a command is run again with the leader's value in its text.

// newDefaults lists the defaults that a command evaluates.
func (e *effects) newDefaults() []sqltext.NewDefault {
	return sqltext.NewDefaults(e.Statement, e.Settings["standard_conforming_strings"] == "off")
}

func (f *fallbackState) canSkipDefaults(r refusal) bool {
	return r.conflict != nil && r.conflict.Want == wantSchemaChange && f.refusedDefaults == r.conflict.Slot && f.skippedDefaults < r.conflict.Slot
}

func (f *fallbackState) enableSkipDefaults(r refusal) { f.skippedDefaults = r.conflict.Slot }

// familySQL returns the columns of some tables and their heirs, whether one of them has rows, and the only elements of some arrays.
const familySQL = `
	WITH RECURSIVE family (oid) AS (SELECT to_regclass(n)::oid FROM unnest($1::text[]) n
		UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.oid)
	SELECT ARRAY (SELECT DISTINCT a.attname::text FROM family f JOIN pg_attribute a ON a.attrelid = f.oid),
	       EXISTS (SELECT FROM family f WHERE pg_relation_size(f.oid) > 0),
	       ARRAY (SELECT (v::text[])[1] FROM unnest($2::text[]) WITH ORDINALITY u (v, place) ORDER BY place)`

// withoutDefaults returns the message of a command with constants for the defaults whose results no row keeps: the leader has
// sent the value or the rows, or there are no rows. It leaves out a column that the command only merges with an existing one.
func (a *applier) withoutDefaults(e *effects, content []byte) ([]byte, error) {
	defaults := e.newDefaults()
	if len(defaults) == 0 {
		return content, nil
	}
	if err := a.settle(); err != nil {
		return nil, err
	}
	var tables, existing []string
	for _, o := range e.Objects {
		if o.Type == "table" {
			tables = append(tables, o.Identity)
		}
	}
	sent := slices.Concat(e.Missing, e.Unset)
	var arrays, values []*string
	for _, m := range sent {
		arrays = append(arrays, m.Value)
	}
	var hasRows bool
	if err := a.s.conn.QueryRow(a.ctx, familySQL, tables, arrays).Scan(&existing, &hasRows, &values); err != nil {
		return nil, fmt.Errorf("look at the tables to which a command adds columns: %w", err)
	}
	place := func(column string) int {
		return slices.IndexFunc(sent, func(m missingValue) bool { return m.Column == column })
	}
	keepsRows := len(tables) == 0 || hasRows && (len(e.Empties) == 0 || len(e.Computed) > 0)
	defaults = slices.DeleteFunc(defaults, func(d sqltext.NewDefault) bool {
		return slices.Contains(existing, d.Column) || keepsRows && place(d.Column) < 0
	})
	var message map[string]json.RawMessage
	err := json.Unmarshal(content, &message)
	if err != nil {
		return nil, fmt.Errorf("decode a schema change: %w", err)
	}
	message["statement"], err = json.Marshal(sqltext.WithConstants(e.Statement, defaults, func(column string) string {
		if i := place(column); i >= 0 && values[i] != nil {
			return sqltext.Literal(*values[i])
		}
		return "NULL"
	}))
	if err != nil {
		return nil, err
	}
	return json.Marshal(message)
}
