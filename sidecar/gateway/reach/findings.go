package reach

import (
	"hash/fnv"
	"slices"
	"strconv"
	"strings"

	"quorate/replication/sqltext"
)

// ofRole stands in a search path for the schema with the current role's name.
const ofRole = "$user"

const writes = sqltext.Inserts | sqltext.Updates | sqltext.Deletes

// Map has the relations and routines of a database, and what each leads to. It does not change once it is made.
type Map struct {
	relations, routines index
	words               map[sqltext.Name]bool // keywords, types and PostgreSQL's functions, which may stand before a parenthesis
	transitions         map[sqltext.Name]bool // the names that triggers give to their rows

	fields [][]byte // of the rows that it is made of
	digest uint64
}

// Fields returns what MapOf needs to make the same map.
func (m *Map) Fields() [][]byte { return m.fields }

// Digest tells maps apart.
func (m *Map) Digest() uint64 { return m.digest }

// MapOf takes the Fields of a map.
func MapOf(fields [][]byte) *Map {
	f := NewFindings()
	for ; len(fields) >= 5; fields = fields[5:] {
		f.Take(string(fields[0]), string(fields[1]), string(fields[2]), string(fields[3]), string(fields[4]))
	}
	return f.Map()
}

// index finds objects by their names.
type index struct {
	anywhere map[sqltext.Name][]*object
	inSchema map[[2]sqltext.Name][]*object
}

func newIndex() index {
	return index{map[sqltext.Name][]*object{}, map[[2]sqltext.Name][]*object{}}
}

func (x index) add(o *object) {
	name := sqltext.NameOf(o.name)
	key := [2]sqltext.Name{sqltext.NameOf(o.schema), name}
	x.anywhere[name], x.inSchema[key] = append(x.anywhere[name], o), append(x.inSchema[key], o)
}

// object is a relation or a routine.
type object struct {
	schema, name string
	routine      bool
	hasRows      bool
	secured      bool // its policies apply

	uses     []*object // by the stored definition of a view, of a policy for reading, or of a routine in standard SQL
	stored   stored
	children []*object
	effects  []effect

	arguments string
	body      []sqltext.Work
	ownPath   bool
	path      *path // with ownPath; nil: it depends on a role
}

// stored is what a stored definition does with the relations that it uses. The catalog does not say with which of them.
type stored struct {
	writes, locks bool
	nested        bool // some are in subqueries, which a lock of the whole spares
}

// effect is what a write to a relation, or a lock in it, leads to.
type effect struct {
	on, how  sqltext.Action
	to       *object
	doubtful bool
	policy   bool
}

// Findings are the rows of a survey so far. Objects are known by their numbers.
type Findings struct {
	found   Map
	objects map[string]*object
}

// NewFindings returns those of no rows.
func NewFindings() *Findings {
	return &Findings{found: Map{relations: newIndex(), routines: newIndex(), words: map[sqltext.Name]bool{}, transitions: map[sqltext.Name]bool{}},
		objects: map[string]*object{}}
}

func (f *Findings) object(number string) *object {
	if f.objects[number] == nil {
		f.objects[number] = &object{routine: !strings.HasPrefix(number, relationPrefix)}
	}
	return f.objects[number]
}

// Take reads a row of Rows, or one of the kinds routine, depends and uses. It ignores others.
func (f *Findings) Take(kind, number, name, text, detail string) {
	o := f.object(number)
	switch kind {
	case "stands":
		relkind, secured := strings.CutSuffix(detail, " secured")
		o.schema, o.name, o.hasRows, o.secured = text, name, strings.ContainsAny(relkind, "rmS"), secured
		f.found.relations.add(o)
	case "callable":
		o.schema, o.name, o.arguments = text, name, detail
		f.found.routines.add(o)
	case "routine":
		o.body = append(o.body, sqltext.RoutineWork(detail, text))
	case "path":
		o.ownPath, o.path = true, pathOf(text)
	case "uses", "depends":
		if used := f.object(detail); used != o && detail != "notify" && detail != "xmin" && !slices.Contains(o.uses, used) {
			o.uses = append(o.uses, used)
		}
	case "stored":
		o.stored = stored{strings.Contains(detail, "writes"), strings.Contains(detail, "locks"), strings.Contains(detail, "nested")}
	case "child":
		o.children = append(o.children, f.object(detail))
	case "fires", "checks", "rewrites", "cascades":
		on, _ := strconv.Atoi(text) // it is a number
		o.addEffect(kind, sqltext.Action(on), f.object(detail))
	case "transition":
		f.found.transitions[sqltext.NameOf(name)] = true
	case "word":
		f.found.words[sqltext.NameOf(name)] = true
	case "schema":
	default:
		return
	}
	f.found.fields = append(f.found.fields, []byte(kind), []byte(number), []byte(name), []byte(text), []byte(detail))
}

func (o *object) addEffect(kind string, on sqltext.Action, to *object) {
	e := effect{on: on, how: sqltext.Selects, to: to, policy: kind == "checks"}
	switch {
	case kind == "cascades":
		e.how, e.doubtful = sqltext.Updates|on, true
	case to == o:
		return
	case kind == "rewrites" && !to.routine:
		e.how, e.doubtful = sqltext.Selects|writes, true
	}
	o.effects = append(o.effects, e)
}

// Map is called once, after the last row.
func (f *Findings) Map() *Map {
	digest := fnv.New64a()
	for _, field := range f.found.fields {
		digest.Write(field)
		digest.Write([]byte{0})
	}
	f.found.digest = digest.Sum64()
	return new(f.found)
}

// path is what names without their schemas stand for.
type path struct {
	schemas   []sqltext.Name
	temporary map[sqltext.Name]bool // the session's own relations; true: it leads to nothing else
}

// pathOf reads the value of search_path in a routine's definition; nil: it depends on the role.
func pathOf(setting string) *path {
	if strings.Contains(setting, ofRole) {
		return nil
	}
	p := &path{}
	for _, name := range sqltext.Identifiers(setting) {
		p.schemas = append(p.schemas, sqltext.NameOf(name))
	}
	return p
}
