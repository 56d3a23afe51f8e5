package parity

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// layout says which objects the sessions of a try have in common. See the package's description.
type layout string

const (
	schemas    layout = "schemas"
	tables     layout = "tables"
	partitions layout = "partitions"
	migration  layout = "migration"
	shared     layout = "shared"
)

// isIndependent reports whether no session touches an object of another one.
func (l layout) isIndependent() bool { return l == schemas || l == tables }

// The lengths of these lists have no common factor, so consecutive seeds have every pair.
var (
	layouts    = []layout{schemas, tables, partitions, migration, shared}
	isolations = []string{"read committed", "repeatable read", "serializable"}
)

// transaction is a single statement, or the statements from BEGIN to COMMIT or ROLLBACK.
type transaction []string

// script is what one session does.
type script struct {
	role, schema string
	transactions []transaction
}

// try is all that a seed determines.
type try struct {
	seed      uint64
	layout    layout
	isolation string
	hardened  bool
	published bool
	setup     []string // A superuser runs these statements first.
	scripts   []script
}

func (t try) String() string {
	text := fmt.Sprintf("seed %d (%s, %s", t.seed, t.layout, t.isolation)
	if t.hardened {
		text += ", hardened"
	}
	if t.published {
		text += ", published"
	}
	return text + ")"
}

// workers is the number of sessions that change something in every layout.
const workers = 3

// roles are made once on each server. The roles of the sessions may give their objects to team.
const (
	password = "secret"
	login    = " LOGIN PASSWORD '" + password + "' "
	member   = login + "CREATEROLE IN ROLE team; "
	roles    = "CREATE ROLE team; CREATE ROLE reader; CREATE ROLE administrator" + login + "SUPERUSER; " +
		"CREATE ROLE worker0" + member + "CREATE ROLE worker1" + member + "CREATE ROLE worker2" + member
)

// privileges are those of PUBLIC that guides to hardening revoke.
var privileges = []string{
	"ALTER DEFAULT PRIVILEGES %s EXECUTE ON FUNCTIONS %s PUBLIC",
	"ALTER DEFAULT PRIVILEGES FOR ROLE administrator, worker0, worker1, worker2 %s EXECUTE ON FUNCTIONS %s PUBLIC",
	"ALTER DEFAULT PRIVILEGES FOR ROLE administrator, worker0, worker1, worker2 %s USAGE ON TYPES %s PUBLIC",
	"%s USAGE ON SCHEMA public %s PUBLIC",
	"%s CONNECT, TEMPORARY ON DATABASE " + thisDatabase + " %s PUBLIC",
	"%s SELECT ON pg_stat_activity, pg_locks, pg_roles, pg_user, pg_auth_members %s PUBLIC",
	"%s EXECUTE ON FUNCTION pg_sleep, pg_terminate_backend, pg_cancel_backend %s PUBLIC",
}

func changePrivileges(verb, preposition string) (all []string) {
	for _, p := range privileges {
		all = append(all, fmt.Sprintf(p, verb, preposition))
	}
	return all
}

// draw returns the same try whenever it gets the same seed.
func draw(seed uint64) try {
	r := rand.New(rand.NewPCG(seed, 1))
	t := try{seed: seed, layout: layouts[seed%uint64(len(layouts))], isolation: isolations[seed%uint64(len(isolations))]}
	t.hardened, t.published = r.IntN(3) == 0, r.IntN(4) == 0
	// Beside a publication, serializable schema changes may fail, as the manual says.
	t.published = t.published && t.isolation != "serializable"
	if t.hardened {
		t.setup = changePrivileges("REVOKE", "FROM")
	}
	if t.published {
		t.setup = append(t.setup, "CREATE PUBLICATION everything FOR ALL TABLES WITH (publish = 'insert')")
	}
	role := one(r, []string{"administrator", "worker0", "worker0"})
	roleEach := t.layout.isIndependent() && r.IntN(2) == 0
	t.setup = append(t.setup, "CREATE SCHEMA common AUTHORIZATION team", "CREATE SCHEMA attic AUTHORIZATION team")
	for n := range workers {
		s := script{role: role, schema: "common"}
		if roleEach {
			s.role = fmt.Sprint("worker", n)
		}
		// Serializable transactions may fail if each creates the first object of a role, as the manual says.
		home := fmt.Sprint("home", n)
		if n == 0 || roleEach || t.layout == schemas {
			t.setup = append(t.setup, fmt.Sprintf("CREATE SCHEMA %s AUTHORIZATION %s", home, s.role))
		}
		if t.layout == schemas {
			t.setup = append(t.setup, fmt.Sprintf("GRANT ALL ON SCHEMA %s TO team", home))
			s.schema = home
		}
		s.transactions = inTransactions(r, t.statements(r, n))
		t.scripts = append(t.scripts, s)
	}
	if !t.layout.isIndependent() {
		objects := commonObjects
		if t.layout == partitions {
			objects = partitionedTable
			t.scripts = append(t.scripts, script{role, "common", reports(r)})
		}
		t.setup = append(t.setup, "SET LOCAL ROLE "+role, "SET LOCAL search_path = common", fill(r, objects))
	}
	return t
}

// statements draws what one of the workers does.
func (t try) statements(r *rand.Rand, worker int) (all []string) {
	switch t.layout {
	case schemas, tables:
		return t.ownWork(r, worker)
	case partitions:
		return partitionWork(r, worker)
	}
	for i := range 24 {
		from := rowStatements
		if t.layout == migration && worker == 0 || t.layout == shared && r.IntN(2) == 0 {
			// A renaming comes late, because its wait ends the try.
			if from = schemaChanges; i >= 20 && r.IntN(3) == 0 {
				from = renamings
			}
		}
		all = append(all, fill(r, one(r, from)))
	}
	return all
}

// alone begins a statement that must be a transaction of its own.
const alone = "!"

// inTransactions groups statements. Some are rolled back, and then run again.
func inTransactions(r *rand.Rand, statements []string) (all []transaction) {
	for len(statements) > 0 {
		size := min(r.IntN(5), len(statements))
		if i := slices.IndexFunc(statements[:size], func(s string) bool { return strings.HasPrefix(s, alone) }); i >= 0 {
			size = i
		}
		if size == 0 {
			all, statements = append(all, transaction{strings.TrimPrefix(statements[0], alone)}), statements[1:]
			continue
		}
		body := transaction{"BEGIN"}
		for i, s := range statements[:size] {
			switch r.IntN(12) {
			case 0:
				if mayStopDecoder(statements[i:size]) {
					body = append(body, "SAVEPOINT s", s, "RELEASE s")
				} else {
					body = append(body, "SAVEPOINT s", s, "ROLLBACK TO s", s)
				}
			case 1, 2, 3:
				body = append(body, s, "SET CONSTRAINTS ALL IMMEDIATE") // Django sends this in migrations.
			default:
				body = append(body, s)
			}
		}
		if r.IntN(12) == 0 {
			all = append(all, append(slices.Clone(body), "ROLLBACK"))
		}
		all, statements = append(all, append(body, "COMMIT")), statements[size:]
	}
	return all
}

var (
	onlyRows = regexp.MustCompile(`^(INSERT|UPDATE|DELETE|MERGE|NOTIFY|LOCK|SELECT [^*])`)
	// fills matches the commands that write rows to a new file, and then change its row in pg_class.
	fills = regexp.MustCompile(`(CREATE|REFRESH) MATERIALIZED|CREATE TABLE .* AS (TABLE|SELECT)|SELECT \* INTO|ALTER TABLE .*( TYPE |random\(\)|serial|STORED)`)
	// rowsThenChange matches lines that write rows, and later may change a row in pg_class.
	rowsThenChange = regexp.MustCompile(`(?s)(INSERT INTO|UPDATE \w+ SET|DELETE FROM|MERGE INTO).*\n(CREATE|ALTER|DROP|GRANT|REVOKE|TRUNCATE|CLUSTER|REINDEX|DO) `)
)

// mayStopDecoder reports whether logical decoding may fail for the rest of a transaction, if its first statement was rolled back to
// a savepoint before. PostgreSQL has that fault without Quorate too: see
// docs/decisions/schema-changes.md#a-fault-of-the-decoder-after-rollback-to.
func mayStopDecoder(rest []string) bool {
	text := strings.Join(rest, "\n")
	return !onlyRows.MatchString(rest[0]) && (fills.MatchString(text) || rowsThenChange.MatchString(text))
}

// TestSavepointsThatAreLeftOut checks that the tries avoid the decoder's fault, and still roll back other schema changes.
func TestSavepointsThatAreLeftOut(t *testing.T) {
	for text, want := range map[string]bool{
		"REFRESH MATERIALIZED VIEW m":                                              true,
		"CREATE INDEX ON t (v)\nALTER TABLE t ALTER v TYPE bigint":                 true,
		"CREATE INDEX ON t (v)\nINSERT INTO t VALUES (1)\nALTER TABLE t ADD w int": true,
		"ALTER TABLE t ADD w int\nCREATE INDEX ON t (w)\nINSERT INTO t VALUES (1)": false,
		"DELETE FROM t\nREFRESH MATERIALIZED VIEW m":                               false,
	} {
		if got := mayStopDecoder(lines(text)); got != want {
			t.Errorf("%q: %t, want %t", text, got, want)
		}
	}
}

func one[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

var alternatives = regexp.MustCompile(`\{[^{}]*\|[^{}]*\}`)

// fill replaces each {a|b|c} in a text by one of the alternatives, the innermost first.
func fill(r *rand.Rand, text string) string {
	for alternatives.MatchString(text) {
		text = alternatives.ReplaceAllStringFunc(text, func(s string) string { return one(r, strings.Split(s[1:len(s)-1], "|")) })
	}
	return text
}

// lines returns the lines of a text that are not empty, without their indentation.
func lines(text string) (all []string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" {
			all = append(all, line)
		}
	}
	return all
}
