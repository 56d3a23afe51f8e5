package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
)

// Filter selects commits. Its zero value selects all.
type Filter struct {
	Since, Until time.Time
	Shard        string
	Database     string   // a further one, as it was called at the commit
	Table        string   // schema.name, or its beginning and a *; a schema change matches if it has the name in its text
	Op           entry.Op // Insert, Update, Delete, Truncate or DDL
	RowsMin      uint64   // of that table and operation
	Limit        int      // only the newest so many

	incarnation paxosgroup.Incarnation
	xid         uint64
}

// Commit describes a transaction in the archive, without the values of rows.
type Commit struct {
	Shard      string          `json:"shard"`
	Slot       paxosgroup.Slot `json:"slot"`
	Time       time.Time       `json:"time"`
	Region     string          `json:"region"`
	Xid        uint64          `json:"xid"`
	Tables     []TableChanges  `json:"tables"`
	Statements []string        `json:"statements"` // schema changes, and those of databases
	// DatabaseID is set in a further database. Database is its name at the commit, unless the archive lacks that.
	DatabaseID entry.Database `json:"database_id,omitzero"`
	Database   string         `json:"database,omitempty"`

	group   paxosgroup.GroupID
	changed []string // the names of the databases that it creates, renames or drops
}

// TableChanges counts what a transaction did to one table.
type TableChanges struct {
	Table     string `json:"table"`
	Inserted  uint64 `json:"inserted"`
	Updated   uint64 `json:"updated"`
	Deleted   uint64 `json:"deleted"`
	Truncated bool   `json:"truncated"`
}

// Find returns the commits that match, oldest first, and why parts of the archive could not be searched.
func Find(ctx context.Context, a *backup.Archive, f Filter) (found []Commit, unread []error, err error) {
	log, err := a.LogSince(ctx, f.Since)
	if err != nil {
		return nil, nil, err
	}
	for _, p := range log.Problems {
		unread = append(unread, fmt.Errorf("%s: %w", p.Name, p.Err))
	}
	if len(log.Objects) > 0 {
		for _, gap := range log.Gaps(log.Objects[0].End()) {
			unread = append(unread, errors.New(gap.String()))
		}
	}
	s := &search{Filter: f, log: log, names: names{archive: a}, reader: entry.NewReader(entry.NewRelationCache())}
	type span struct{ after, last paxosgroup.Slot }
	searched := make(map[paxosgroup.GroupID][]span) // objects may overlap, but only with their neighbours
	keyFits := false                                // the later objects; earlier ones may be for other recipients
	for _, o := range slices.Backward(log.Objects) {
		for _, p := range o.Pieces {
			if p.Latest.IsZero() || p.Latest.Before(f.Since) || !f.Until.IsZero() && p.Earliest.After(f.Until) || f.Shard != "" && p.Shard != f.Shard ||
				f.Limit > 0 && len(found) >= f.Limit && p.Latest.Before(found[0].Time) {
				continue
			}
			earlier := slices.DeleteFunc(slices.Clone(searched[p.Group]), func(x span) bool { return x.last <= p.After || x.after >= p.Last })
			more, err := s.piece(ctx, p, func(slot paxosgroup.Slot) bool {
				return slices.ContainsFunc(earlier, func(x span) bool { return x.after < slot && slot <= x.last })
			})
			switch {
			case err == nil:
				keyFits = true
			case errors.Is(err, backup.ErrNoIdentity) && keyFits:
				if !slices.ContainsFunc(unread, func(why error) bool { return errors.Is(why, backup.ErrNoIdentity) }) {
					unread = append(unread, fmt.Errorf("objects up to %w", err))
				}
			case lasting(err):
				unread = append(unread, err)
			default:
				return nil, nil, err
			}
			if spans := searched[p.Group]; len(spans) > 0 && spans[len(spans)-1].after == p.Last {
				spans[len(spans)-1].after = p.After
			} else {
				searched[p.Group] = append(spans, span{p.After, p.Last})
			}
			found = append(more, found...)
		}
		if f.Limit > 0 && len(found) >= f.Limit {
			sortCommits(found)
			found = found[len(found)-f.Limit:]
		}
	}
	sortCommits(found)
	return found, unread, nil
}

func sortCommits(all []Commit) {
	slices.SortStableFunc(all, func(a, b Commit) int { return a.Time.Compare(b.Time) })
}

type search struct {
	Filter
	log    *backup.Log
	names  names
	reader *entry.Reader
}

// piece returns the commits of a piece that match, as far as it can be read.
func (s *search) piece(ctx context.Context, p backup.Piece, seen func(paxosgroup.Slot) bool) (found []Commit, _ error) {
	log := s.log.Group(ctx, p.Group)
	for next := p.After + 1; next <= p.Last; {
		entries, err := log.Read(next, readBytes)
		if err != nil || len(entries) == 0 {
			return found, err
		}
		next += paxosgroup.Slot(len(entries))
		for _, d := range entries {
			if d.Slot > p.Last || seen(d.Slot) {
				continue
			}
			c, ok, err := s.describeWhole(ctx, p.Group, d)
			if err != nil {
				return found, fmt.Errorf("slot %d of shard %s: %w", d.Slot, p.Shard, err)
			}
			if !ok || !s.matches(&c) {
				continue
			}
			if c.DatabaseID != entry.FirstDatabase && s.xid == 0 {
				if c.Database, err = s.names.at(ctx, c.DatabaseID, d.Slot, p.Last); err != nil {
					return found, err
				}
			}
			if s.Database == "" || s.Database == c.Database || slices.Contains(c.changed, s.Database) {
				c.Shard, c.group = p.Shard, p.Group
				found = append(found, c)
			}
		}
	}
	return found, nil
}

// describeWhole is describe for a transaction whose fragments may lie before the objects that were read.
func (s *search) describeWhole(ctx context.Context, group paxosgroup.GroupID, d paxosgroup.Delivered) (Commit, bool, error) {
	for {
		c, ok, err := s.describe(s.log.Group(ctx, group), d)
		if _, gap := errors.AsType[*backup.GapError](err); !gap || !s.log.HasEarlier() {
			return c, ok, err
		}
		longer, err := s.log.Earlier(ctx)
		if err != nil {
			return c, false, err
		}
		s.log = longer
	}
}

// databaseStatements show the changes of databases. The log has only one name for each.
var databaseStatements = map[catalog.DatabaseStep]string{
	catalog.DatabaseCreated: "CREATE DATABASE %s",
	catalog.DatabaseRenamed: "ALTER DATABASE … RENAME TO %s",
	catalog.DatabaseDropped: "DROP DATABASE %s",
}

// describe counts the changes of an entry, if it is a commit whose header matches.
func (s *search) describe(log backup.GroupLog, d paxosgroup.Delivered) (c Commit, ok bool, err error) {
	tx, err := shardlog.ReplayTransaction(log, d, entry.DatabaseOf(d.Entry.Payload))
	if err != nil || tx == nil || tx.Payload.Type != entry.TypeTransaction && tx.Payload.Type != entry.TypeCommit {
		return c, false, err
	}
	h := &tx.Payload.Header
	if h.CommitTime.Before(s.Since) || !s.Until.IsZero() && h.CommitTime.After(s.Until) || s.xid != 0 && (h.Xid != s.xid || d.Entry.Incarnation != s.incarnation) {
		return c, false, nil
	}
	c = Commit{Slot: d.Slot, Time: h.CommitTime.UTC(), Region: d.Entry.Region, Xid: h.Xid, DatabaseID: h.Database, Tables: []TableChanges{}, Statements: []string{}}
	var totals entry.Totals
	err = Changes(s.reader, tx, func(change *entry.Change) error {
		if totals.Add(change); change.Op != entry.Message || change.Prefix != entry.DatabasePrefix {
			return nil
		}
		did, err := catalog.DecodeDatabaseChange(change.Content)
		if form := databaseStatements[did.Step]; form != "" {
			c.Statements, c.changed = append(c.Statements, fmt.Sprintf(form, pgx.Identifier{did.Name}.Sanitize())), append(c.changed, did.Name)
		}
		return err
	})
	for _, t := range totals.Tables {
		c.Tables = append(c.Tables, TableChanges{t.Schema + "." + t.Name, t.Inserts, t.Updates, t.Deletes, t.Truncates > 0})
	}
	for _, content := range totals.DDL {
		c.Statements = append(c.Statements, catalog.Shown([]byte(content)))
	}
	return c, err == nil && (s.xid != 0 || len(c.Tables)+len(c.Statements) > 0), err
}

func (f *Filter) matches(c *Commit) bool {
	if f.xid != 0 {
		return true
	}
	for _, t := range c.Tables {
		rows := map[entry.Op]uint64{0: t.Inserted + t.Updated + t.Deleted, entry.Insert: t.Inserted, entry.Update: t.Updated, entry.Delete: t.Deleted}[f.Op]
		// A search for deleted rows must find a TRUNCATE too. The log does not count its rows.
		emptied := t.Truncated && (f.Op == 0 || f.Op == entry.Delete || f.Op == entry.Truncate)
		if f.names(t.Table) && (emptied || rows >= max(f.RowsMin, 1)) {
			return true
		}
	}
	if f.Op != 0 && f.Op != entry.DDL || f.RowsMin > 0 {
		return false
	}
	name := strings.ToLower(strings.TrimSuffix(f.Table[strings.LastIndexByte(f.Table, '.')+1:], "*"))
	return slices.ContainsFunc(c.Statements, func(s string) bool { return strings.Contains(strings.ToLower(s), name) })
}

func (f *Filter) names(table string) bool {
	if beginning, open := strings.CutSuffix(f.Table, "*"); open {
		return strings.HasPrefix(table, qualified(beginning))
	}
	return f.Table == "" || table == qualified(f.Table)
}

// qualified returns the name of a table with its schema, which is public if it has none.
func qualified(table string) string {
	if !strings.Contains(table, ".") {
		return "public." + table
	}
	return table
}

// Changes describes the commit in one line.
func (c *Commit) Changes() string {
	var parts []string
	for _, t := range c.Tables {
		var did []string
		if t.Truncated {
			did = append(did, "truncated")
		}
		for i, n := range []uint64{t.Inserted, t.Updated, t.Deleted} {
			if n > 0 {
				did = append(did, fmt.Sprint(n, []string{" inserted", " updated", " deleted"}[i]))
			}
		}
		parts = append(parts, t.Table+": "+strings.Join(did, ", "))
	}
	return strings.Join(append(parts, c.Statements...), "; ")
}
