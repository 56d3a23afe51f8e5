package graph

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/fnv"
	"maps"
	"slices"
	"strconv"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
)

// row is one fact of the catalogs. The number is that of an object, if the row is about one. See catalogs.go for the kinds.
type row struct{ kind, number, name, text, detail string }

const rowFields = 5

// digestOf does not depend on the order of the rows.
func digestOf(rows []row) (sum uint64) {
	for _, r := range rows {
		digest := sha256.Sum256([]byte(strings.Join([]string{r.kind, r.number, r.name, r.text, r.detail}, "\x00")))
		sum += binary.BigEndian.Uint64(digest[:])
	}
	return sum
}

// isLent reports whether another region gets the rows of a kind. It only asks what its statements reach.
func isLent(kind string) bool {
	switch kind {
	case "stands", "callable", "routine", "path", "stored", "transition", "word", "schema":
		return true
	}
	_, isEdge := edgeKinds[kind]
	return isEdge
}

// Fields returns the rows that Of needs, field by field, and always in the same order.
func (g *Graph) Fields() (fields [][]byte) {
	for _, number := range slices.Sorted(maps.Keys(g.parts)) {
		for _, r := range g.parts[number].rows {
			if isLent(r.kind) {
				fields = append(fields, []byte(r.kind), []byte(r.number), []byte(r.name), []byte(r.text), []byte(r.detail))
			}
		}
	}
	return fields
}

// Digest tells the Fields of graphs apart. A region of release 0.10 computes the same hash from the rows that it has borrowed, and
// gets all rows again each second unless the two are equal.
func (g *Graph) Digest() uint64 {
	g.lentOnce.Do(func() {
		digest := fnv.New64a()
		for _, field := range g.Fields() {
			digest.Write(field)
			digest.Write([]byte{0})
		}
		g.lentDigest = digest.Sum64()
	})
	return g.lentDigest
}

// Of takes the Fields and the Digest of another region's graph.
func Of(fields [][]byte, digest uint64) *Graph {
	var rows []row
	for f := fields; len(f) >= rowFields; f = f[rowFields:] {
		rows = append(rows, row{string(f[0]), string(f[1]), string(f[2]), string(f[3]), string(f[4])})
	}
	g := new(Graph).with(map[string][]row{"": rows})
	g.lentOnce.Do(func() { g.lentDigest = digest })
	return g
}

// part is what the rows about a range of OIDs add to the indexes of a graph.
type part struct {
	rows    []row
	digest  uint64
	objects []entry[*Object]
	edges   []entry[Edge]
}

func newPart(rows []row, digest uint64) *part {
	slices.SortFunc(rows, func(a, b row) int { return strings.Compare(a.text, b.text) }) // the order of a routine's Works must not depend on a plan
	p, byNumber := &part{rows: rows, digest: digest}, map[string]*Object{}
	var all []*Object
	for _, r := range rows {
		if kind, isEdge := edgeKinds[r.kind]; isEdge && r.detail != "xmin" {
			p.addEdge(kind, r)
			continue
		}
		o := byNumber[r.number]
		if o == nil || r.number == "" {
			o = &Object{ID: idOf(r.number)}
			byNumber[r.number], all = o, append(all, o)
		}
		p.take(o, r)
	}
	for _, o := range all {
		o.mark(NamesSettings, len(o.Settings) > 0)
		for trait := Trait(1); trait < HasRows; trait <<= 1 {
			if o.Is(trait) {
				p.add(o, key{kind: byTrait, name: sqltext.Name(trait)})
			}
		}
	}
	return p
}

// idOf returns 0 for a text that is no number of an object.
func idOf(number string) ID {
	digits, isRelation := strings.CutPrefix(number, "r")
	oid, _ := strconv.ParseUint(digits, 10, 32)
	if isRelation {
		return ID(oid) | relationBit
	}
	return ID(oid)
}

var edgeKinds = map[string]EdgeKind{
	"uses": Uses, "depends": Depends, "child": Child, "fires": Computes, "checks": Policy, "rewrites": Rule, "cascades": Cascade,
}

func (p *part) addEdge(kind EdgeKind, r row) {
	on, _ := strconv.Atoi(r.text) // it is a number, or empty
	e := Edge{kind, idOf(r.number), idOf(r.detail), sqltext.Action(on)}
	if r.name == "trigger" {
		e.Kind = Trigger
	}
	if e.To != 0 && (e.To != e.From || kind == Cascade) {
		p.edges = append(p.edges, entry[Edge]{key{kind: byID, name: sqltext.Name(e.From)}, e}, entry[Edge]{key{kind: byEnd, name: sqltext.Name(e.To)}, e})
	}
}

func (p *part) add(o *Object, keys ...key) {
	for _, k := range keys {
		p.objects = append(p.objects, entry[*Object]{k, o})
	}
}

func (o *Object) mark(trait Trait, has bool) {
	if has {
		o.Traits |= trait
	}
}

// take reads a row that is no edge.
func (p *part) take(o *Object, r row) {
	id, schema, name := key{kind: byID, name: sqltext.Name(o.ID)}, sqltext.NameOf(r.text), sqltext.NameOf(r.name)
	switch r.kind {
	case "stands":
		relkind, secured := strings.CutSuffix(r.detail, " secured")
		o.Schema, o.Name = r.text, r.name
		o.mark(HasRows, strings.ContainsAny(relkind, "rmS"))
		o.mark(View, relkind == "v")
		o.mark(Foreign, relkind == "f")
		o.mark(Secured, secured)
		p.add(o, id, key{relationNamed, schema, name}, key{relationNamed, 0, name})
	case "temporary":
		o.Name = r.name
		o.mark(View, r.detail == "v")
		p.add(o, id)
	case "system":
		p.add(o, key{relationNamed, schema, name}, key{systemRelation, 0, name})
	case "callable":
		o.Schema, o.Name, o.arguments = r.text, r.name, r.detail
		p.add(o, id, key{routineNamed, schema, name}, key{routineNamed, 0, name})
	case "routine":
		p.takeText(o, r.detail, r.text)
	case "executes":
		p.takeAssembler(o, r.name, r.text, r.detail == "true")
	case "compiled":
		o.mark(Compiled, true)
		o.mark(Foreign, strings.HasPrefix(r.name, "dblink") && r.name != "dblink_fdw_validator")
	case "path":
		o.OwnPath, o.Path = true, pathOf(r.text)
	case "stored":
		for flag := range strings.FieldsSeq(r.detail) {
			o.Traits |= flags[flag]
		}
	case "uses":
		o.mark(ReadsXmin, true)
	case "is":
		o.Traits |= flags[r.detail]
	case "used":
		o.User = r.text
	case "event":
		o.EventTrigger = r.text
	case "name":
		o.Settings = []string{r.text}
	case "expression":
		o.Name = r.name
		o.takeExpression(r.text, r.detail == "true")
	case "transition":
		p.add(o, key{transition, 0, name})
	case "word":
		p.add(o, key{word, 0, name})
	case "utf8":
		p.add(o, key{kind: inUTF8})
	}
}

// flags are the words in the rows of the kinds stored and is.
var flags = map[string]Trait{
	"writes": WritesRows, "locks": LocksRows, "nested": Nested, "notifies": Notifies, "unlogged": Unlogged, "xmin": OwnXmin, "ruled": SeesProtocol,
}

// takeText takes one of the texts of a routine.
func (p *part) takeText(o *Object, language, text string) {
	a, lower, keys := sqltext.AnalyzeRoutine(language, text), sqltext.Lower(text), map[key]bool{}
	a.EachCall(func(name sqltext.Name) { keys[key{kind: byCall, name: name}] = true })
	for _, work := range a.Works() {
		o.Works = append(o.Works, work)
		o.mark(Notifies, work.Notifies)
		o.mark(Listens, work.Listens)
		for _, use := range work.Uses {
			if o.mark(NamesXmin, use.Planned && use.Xmin); use.Planned {
				keys[key{kind: byPlan, name: use.Name}] = true
			}
		}
	}
	for k := range keys {
		p.add(o, k)
	}
	e, words, weakens := a.Effects(), a.Words(), namesWeakening(lower)
	o.Settings = append(o.Settings, e.Names...)
	o.mark(ChangesSession, weakens || a.MayChangeSession())
	o.mark(Weakens, weakens || e.Lasting)
	o.mark(Sets, e.Lasting)
	o.mark(SetsLocally, e.Computed && !e.Lasting)
	o.mark(SetsLevel, slices.Contains(e.Names, routing.ReadSetting) || strings.Contains(lower, routing.ReadSetting))
	o.mark(NamesListen, words.NamesListen || words.NamesUnlisten)
	o.mark(Foreign, words.RunsProgram)
	o.mark(Locks, strings.Contains(lower, "_advisory_xact_"))
	o.mark(SeesProtocol, strings.Contains(lower, "statement_timestamp") || strings.Contains(lower, "current_query"))
}

// takeAssembler takes a routine with the word EXECUTE. The routines of extensions, such as PostGIS and pg_partman, fill in names
// and values from their own tables, and make no settings for the application.
func (p *part) takeAssembler(o *Object, arguments, body string, ofExtension bool) {
	a := sqltext.AnalyzeRoutine("plpgsql", body)
	runsData := !ofExtension && a.RunsData(arguments)
	if o.mark(Sets, runsData); runsData || a.RunsArgument(arguments) {
		o.mark(ChangesSession|Weakens, true)
		p.add(o, key{kind: byCall, name: sqltext.AnyTarget}, key{kind: byCall, name: sqltext.SchemaChange})
	}
}

// takeExpression takes one that calls a function for settings or advisory locks. writes says that this is not only current_setting.
func (o *Object) takeExpression(text string, writes bool) {
	e := sqltext.Analyze(text, false).Effects()
	o.Settings = e.Names
	o.mark(Sets, e.Lasting)
	o.mark(ChangesSession|Weakens, writes && (e.Lasting || namesWeakening(sqltext.Lower(text))))
	o.mark(ChangesSession, writes && sqltext.AnalyzeRoutine("sql", text).MayChangeSession())
}

// namesWeakening takes a text in lower case.
func namesWeakening(text string) bool {
	return slices.ContainsFunc(tracker.Weakening, func(name string) bool { return strings.Contains(text, name) })
}
