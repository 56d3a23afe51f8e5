package patrol

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/status/fanout"
)

// With quorate.compute_rewrites, followers compute the rows of a rewrite themselves, and may get other values than
// the leader. Each follower tells the leader of main when it has done that, which may be hours after the commit.
// The leader then interrupts its pass for one that has only these tables.

// TableName names a table in any database. The zero value stands for tables that are not known.
type TableName struct {
	Database string `json:"database,omitempty"` // in a State, empty for the first one
	Schema   string `json:"schema"`
	Table    string `json:"table"`
}

func nameOf(t *verify.Table) TableName { return TableName{t.Database, t.Schema, t.Name} }

// computedMax bounds the tables that wait for a comparison. The others are left to a pass of everything.
const computedMax = 1000

// withTables returns a list with more tables, each of them once.
func withTables(list, more []TableName) []TableName {
	for _, name := range more {
		if len(list) >= computedMax && !slices.Contains(list, name) {
			name = TableName{}
		}
		if !slices.Contains(list, name) {
			list = append(list, name)
		}
	}
	return list
}

// inDatabases returns the tables with the name of the first database left out.
func inDatabases(tables []TableName, further []string) []TableName {
	for i := range tables {
		if !slices.Contains(further, tables[i].Database) {
			tables[i].Database = ""
		}
	}
	return tables
}

// Computed holds computed tables until the State has them. The zero value is ready for use.
type Computed struct {
	mu      sync.Mutex // a leaf
	tables  []TableName
	arrived chan struct{} // see arrivals
}

// Note takes the tables from the message of a schema change that replay has just applied through conn.
func (c *Computed) Note(conn *pgx.Conn, message []byte) {
	var ddl struct{ Computed []TableName }
	if !bytes.Contains(message, []byte(`"computed"`)) || json.Unmarshal(message, &ddl) != nil || len(ddl.Computed) == 0 {
		return
	}
	database := conn.Config().Database
	for i := range ddl.Computed {
		ddl.Computed[i].Database = database
	}
	c.announce(ddl.Computed)
}

// announce adds tables, and ends the Patrol's rest.
func (c *Computed) announce(tables []TableName) {
	c.add(tables)
	select {
	case c.arrivals() <- struct{}{}:
	default:
	}
}

func (c *Computed) add(tables []TableName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tables = withTables(c.tables, tables)
}

func (c *Computed) take() (tables []TableName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	tables, c.tables = c.tables, nil
	return tables
}

// arrivals has a value if tables were announced since the last one was received.
func (c *Computed) arrivals() chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.arrived == nil {
		c.arrived = make(chan struct{}, 1)
	}
	return c.arrived
}

// passOnComputed gives this region's computed tables to the leader of main, or keeps them for the next turn.
func (p *Patrol) passOnComputed(ctx context.Context) {
	held := p.cfg.Database.Computed()
	tables := held.take()
	if tables == nil {
		return
	}
	content, err := json.Marshal(tables)
	if err != nil {
		panic("patrol: encode names of tables: " + err.Error())
	}
	var others []string
	for _, region := range p.cfg.Region.Current().Regions {
		if region.Name != p.cfg.Region.Region && region.HasDatabase() {
			others = append(others, region.Name)
		}
	}
	answers := fanout.Ask(ctx, others, exchangeWithin, func(ctx context.Context, region string) (*verifypb.ComputedReply, error) {
		conn, err := p.cfg.Shards.Main().Peers().Conn(region)
		if err != nil {
			return nil, err
		}
		return verifypb.NewPatrolClient(conn).Computed(ctx, &verifypb.ComputedRequest{ClusterId: p.cfg.ClusterID, Tables: content})
	})
	if len(answers.ByRegion()) == 0 {
		held.add(tables)
	}
}

// beginComputed begins the pass for the computed tables that wait, unless such a pass is under way.
func (w *walker) beginComputed() {
	if s := &w.state; len(s.Computed) > 0 && (s.Pass == nil || s.Pass.Only == nil) {
		s.Pass, s.Computed = &Pass{Began: time.Now().UTC(), Schema: true, Only: s.Computed, Interrupted: s.Pass}, nil
		w.tables, w.judged, w.failures, w.waited = nil, "", 0, 0
	}
}

// endComputed goes back to the pass that was interrupted. A table that was not compared may have another name by now, so
// a pass of everything is due then.
func (w *walker) endComputed() {
	s, ended := &w.state, w.state.Pass
	unlisted := func(name TableName) bool {
		_, listed := slices.BinarySearchFunc(w.tables, verify.Table{Database: name.Database, Schema: name.Schema, Name: name.Table}, byName)
		return !listed
	}
	if len(ended.Gaps) > 0 || slices.ContainsFunc(ended.Only, unlisted) {
		s.Began = time.Time{}
	}
	if s.Pass = ended.Interrupted; s.Pass != nil && ended.Unequal {
		s.Pass.Unequal = true
	}
	w.judged, w.failures, w.waited = "", 0, 0
	w.beginComputed()
}
