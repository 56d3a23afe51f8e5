package patrol

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
)

// definitions is the table of a fake database that stands for its schema.
const definitions = ""

// fake has the databases of three regions, in which a write takes effect at once. Each reading takes readingCost.
type fake struct {
	builds   []string
	mu       sync.Mutex
	self     string
	leader   string // of the log that decides
	tables   []verify.Table
	further  []string
	rows     map[string]map[string]map[string]string // by region, table and key
	servers  map[string]int
	releases map[string]string
	invalid  map[string][][]string // the unsettled objects of a region
	down     map[string]bool
	roles    map[string]string
	locked   bool
	changes  uint64

	beforeLook   func(region string)
	beforeDecide func()

	decided     []verify.Part
	begun       map[string]int // how often the first range of each table was read
	spent, work time.Duration
}

const readingCost = 10 * time.Millisecond

var regions = []string{"r1", "r2", "r3"}

func newFake() *fake {
	f := &fake{self: "r1", leader: "r1", rows: map[string]map[string]map[string]string{}, servers: map[string]int{}, invalid: map[string][][]string{},
		down: map[string]bool{}, roles: map[string]string{}, begun: map[string]int{}}
	for _, region := range regions {
		f.rows[region] = map[string]map[string]string{definitions: {"public.t": "as created"}}
	}
	return f
}

func key(n int) string { return fmt.Sprintf("%06d", n) }

func (f *fake) create(name string, rows int, keyed bool) {
	t := verify.Table{Schema: "public", Name: name, Locks: true}
	if keyed {
		t.Key, t.Types = []string{"id"}, []string{"text"}
	}
	f.tables = append(f.tables, t)
	for _, region := range regions {
		f.rows[region][name] = map[string]string{}
	}
	for n := range rows {
		f.write(name, key(n), "first")
	}
}

func (f *fake) write(table, key, value string) {
	for _, region := range regions {
		f.rows[region][table][key] = value
	}
	if table == definitions {
		f.changes++
	}
}

func (f *fake) list(region string, p verify.Part) (each []verify.Row) {
	if p.Table == nil {
		for _, name := range slices.Sorted(maps.Keys(f.rows[region][p.In()+definitions])) {
			if digest := f.rows[region][p.In()+definitions][name]; p.Names == nil || slices.Contains(p.Names, name) {
				each = append(each, verify.Row{Key: []string{"relation", name}, Digest: digest, Portable: digest})
			}
		}
		return each
	}
	rows := f.rows[region][p.In()+p.Table.Name]
	for k, v := range rows {
		if (p.After == nil || k > p.After[0]) && (p.Through == nil || k <= p.Through[0]) {
			each = append(each, verify.Row{Key: []string{k}, Digest: v})
		}
	}
	slices.SortFunc(each, func(a, b verify.Row) int { return strings.Compare(a.Key[0], b.Key[0]) })
	return each
}

func total(each []verify.Row) string {
	var b strings.Builder
	for _, r := range each {
		b.WriteString(id(r.Key) + "=" + r.Digest + ",")
	}
	return b.String()
}

func (f *fake) charge(region string) {
	if region == f.self {
		f.spent, f.work = f.spent+readingCost, f.work+readingCost
	}
}

func (f *fake) Further() []string { return f.further }

// Tables returns the same ones for each database. The rows of a further one are under its name and the table's.
func (f *fake) Tables(context.Context, string) ([]verify.Table, error) { return f.tables, nil }

func (f *fake) Next(_ context.Context, t verify.Table, after []string, rowsMax int) (verify.Part, error) {
	f.charge(f.self)
	if after == nil {
		f.begun[t.Name]++
	}
	p := verify.Part{Kind: verify.Rows, Table: &t, After: after}
	each := f.list(f.self, p)
	if len(t.Key) > 0 && len(each) >= rowsMax {
		each = each[:rowsMax]
		p.Through = each[rowsMax-1].Key
	}
	p.Count, p.Digest = int64(len(each)), total(each)
	return p, nil
}

func (f *fake) Look(_ context.Context, region string, parts ...verify.Part) (readings []verify.Reading, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.beforeLook != nil {
		f.beforeLook(region)
	}
	if f.down[region] {
		return nil, errors.New("it does not answer")
	}
	for _, p := range parts {
		if p.In() != parts[0].In() {
			panic("parts of two databases")
		}
		f.charge(region)
		each := f.list(region, p)
		readings = append(readings, verify.Reading{Count: int64(len(each)), Digest: total(each), Each: each, Server: f.servers[region], Release: f.releases[region], Unsettled: f.invalid[region]})
	}
	return readings, nil
}

func (f *fake) Decide(_ context.Context, p verify.Part) (leader string, results []*verifypb.RegionResult, err error) {
	if f.decided = append(f.decided, p); f.locked {
		return "", nil, &verify.SkippedError{Why: "locked"}
	}
	f.changes++ // a region counts each of its own messages
	if f.beforeDecide != nil {
		f.beforeDecide()
	}
	own := verify.Reading{Each: f.list(f.leader, p)}
	for _, region := range regions {
		if region == f.leader {
			continue
		}
		s := &suspicion{}
		s.round(own, verify.Reading{Each: f.list(region, p)}, own)
		r := &verifypb.RegionResult{Region: region, Compared: !f.down[region], Equal: len(s.open) == 0}
		if p.Table == nil || len(p.Table.Key) > 0 {
			for _, key := range s.suspects() {
				r.Differences = append(r.Differences, &verifypb.Difference{Key: key})
			}
		}
		results = append(results, r)
	}
	return f.leader, results, nil
}

func (f *fake) SchemaChanges() uint64 { return f.changes }

func (f *fake) Spent() (spent time.Duration) {
	spent, f.spent = f.spent, 0
	return spent
}

func (f *fake) attendance() attendance {
	a := attendance{roles: map[string]string{}, absent: map[string]error{}, builds: f.builds}
	for _, region := range regions {
		if f.down[region] {
			a.absent[region] = errors.New("it does not answer")
		} else if region != f.self {
			a.roles[region] = f.roles[region]
		}
	}
	return a
}
