package snapshot

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/typinput"
)

// JournalTable lists the finished steps of a load that can be resumed, with columns step and
// detail. The caller may add steps of its own, and drops the table in the end.
const JournalTable = entry.LocalSchema + ".loading"

// Steps beside the phases, parts and indexes.
const (
	stepReady = "ready" // for the rows; a load that ended before this starts over
	stepRefit = "refit" // a table is being rewritten, which voids the indexes built before
)

// journal is what an earlier run of a load has finished. A part is noted in the transaction that
// loads it; every other step after stepReady can be repeated. The nil journal keeps nothing.
type journal struct {
	earlier map[string]json.RawMessage
}

// ready is the detail of stepReady: what the rest of the load needs from its beginning.
type ready struct {
	Key       string
	Notes     []string
	Triggers  [][2]string
	Generated []column
	Nullable  []column
	Domains   []uint32
}

// Interrupted returns the key of the load that can be resumed in a database; empty if there is
// none. No session of that load may be left.
func Interrupted(ctx context.Context, conn *pgx.Conn) (key string, err error) {
	j, err := readJournal(ctx, conn)
	if err != nil || !j.has(stepReady) {
		return "", err
	}
	var r ready
	if err := json.Unmarshal(j.earlier[stepReady], &r); err != nil {
		return "", fmt.Errorf("read the journal of the load: %w", err)
	}
	return r.Key, nil
}

func readJournal(ctx context.Context, conn *pgx.Conn) (*journal, error) {
	j := &journal{earlier: make(map[string]json.RawMessage)}
	var exists bool
	err := conn.QueryRow(ctx, "SELECT to_regclass($1) IS NOT NULL", JournalTable).Scan(&exists)
	if err == nil && exists {
		rows, _ := conn.Query(ctx, "SELECT step, detail::text FROM "+JournalTable)
		var step, detail string
		_, err = pgx.ForEachRow(rows, []any{&step, &detail}, func() error {
			j.earlier[step] = json.RawMessage(detail)
			return nil
		})
	}
	if err != nil {
		return nil, fmt.Errorf("read the journal of the load: %w", err)
	}
	return j, nil
}

func (j *journal) has(step string) bool { return j != nil && j.earlier[step] != nil }

func (j *journal) create(ctx context.Context, conn *pgx.Conn) error {
	if j == nil {
		return nil
	}
	_, err := conn.PgConn().Exec(ctx, "CREATE TABLE "+JournalTable+" (step text, detail jsonb); ALTER TABLE "+JournalTable+" REPLICA IDENTITY FULL").ReadAll()
	if err != nil {
		return fmt.Errorf("create the journal of the load: %w", err)
	}
	return nil
}

func (j *journal) note(ctx context.Context, conn *pgx.Conn, step string, detail any) error {
	if j == nil {
		return nil
	}
	text, err := json.Marshal(detail)
	if err == nil {
		_, err = conn.Exec(ctx, "INSERT INTO "+JournalTable+" VALUES ($1, $2::text::jsonb)", step, string(text))
	}
	if err != nil {
		return fmt.Errorf("note step %q of the load: %w", step, err)
	}
	return nil
}

func (l *loader) noteReady(ctx context.Context, conn *pgx.Conn, judge *judgement) error {
	r := ready{Key: l.cfg.Resume, Notes: l.notes, Generated: judge.generated, Nullable: judge.nullable, Domains: judge.domains}
	for _, t := range judge.triggers {
		r.Triggers = append(r.Triggers, [2]string{t.name, t.enabled})
	}
	return l.journal.note(ctx, conn, stepReady, r)
}

// recall takes up an interrupted load, if the database has one.
func (l *loader) recall(ctx context.Context, conn *pgx.Conn, judge *judgement) (err error) {
	if l.cfg.Resume == "" {
		return nil
	}
	if l.journal, err = readJournal(ctx, conn); err != nil || len(l.journal.earlier) == 0 {
		return err
	}
	var r ready
	if json.Unmarshal(l.journal.earlier[stepReady], &r) != nil || r.Key != l.cfg.Resume {
		return fmt.Errorf("the database holds a load that cannot be resumed as %q: drop it", l.cfg.Resume)
	}
	l.notes, judge.generated, judge.nullable, judge.domains = r.Notes, r.Generated, r.Nullable, r.Domains
	for _, t := range r.Triggers {
		judge.triggers = append(judge.triggers, eventTrigger{t[0], t[1]})
	}
	if len(l.m.Globals) > 0 {
		if l.globals, err = globals.Decode(l.m.Globals); err != nil {
			return err
		}
		l.globals.WithoutRoles = l.globals.WithoutRoles || l.cfg.WithoutRoles
	}
	for i, p := range l.m.Parts {
		var rows uint64
		if json.Unmarshal(l.journal.earlier[partStep(i)], &rows) == nil && int(p.Table) < len(l.rows) {
			l.rows[p.Table].Add(rows)
		}
	}
	if l.journal.has(stepRefit) && !l.journal.has("indexes") {
		return judge.resume(ctx)
	}
	return nil
}

func partStep(index int) string { return fmt.Sprint("part ", index+1) }

// partOnce loads a part, unless it is loaded or not wanted.
func (l *loader) partOnce(ctx context.Context, conn *pgx.Conn, index int) error {
	p := l.m.Parts[index]
	if l.journal.has(partStep(index)) || l.omitted[quoted(l.m.Tables[p.Table].Name)] {
		l.report(func(now *Progress) {
			now.PartsDone++
			now.BytesDone += p.BytesEstimate
		})
		return nil
	}
	noted := func(load func(context.Context, *pgx.Conn, int) (uint64, error)) error {
		return pgx.BeginFunc(ctx, conn, func(pgx.Tx) error {
			rows, err := load(ctx, conn, index)
			if err != nil {
				return err
			}
			return l.journal.note(ctx, conn, partStep(index), rows)
		})
	}
	err := noted(l.part)
	if typinput.MayHelp(err) {
		l.lenientMu.Lock()
		defer l.lenientMu.Unlock()
		err = noted(l.partLeniently)
	}
	return err
}

// indexOnce builds an index, unless it is built.
func (l *loader) indexOnce(ctx context.Context, conn *pgx.Conn, x index) error {
	step := fmt.Sprint("index ", x.OID)
	if l.journal.has(step) && !l.journal.has(stepRefit) {
		return nil
	}
	if err := buildIndex(ctx, conn, x); err != nil {
		return err
	}
	return l.journal.note(ctx, conn, step, nil)
}
