package parity

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// allowance is a difference that a promise needs. Its name and what a client sees are the first cells of its row in the manual.
type allowance struct {
	name, seen string
	covers     func(*difference) bool
}

// renaming matches the commands that change the text of values in the common tables.
var renaming = regexp.MustCompile(`^ALTER (SCHEMA common RENAME|(TYPE|DOMAIN) \w+ (RENAME|SET SCHEMA|(ADD|DROP) ATTRIBUTE))`)

// allowed has every difference that does not fail a try. None applies to sessions that work on objects of their own.
var allowed = []allowance{
	{"Schema changes that overlap", "`40001`", func(d *difference) bool {
		return d.layout == shared && d.session.overtaken && d.fails("40001", `concurrent schema change|quorate\.check_overlap\(`)
	}},
	{"A schema change beside one that was checked early", "a wait", func(d *difference) bool {
		return d.layout == shared && d.session.has(schemaChange) && endsChecks.MatchString(d.session.last()) && d.quorate.lock == "transactionid ShareLock" &&
			d.waitsFor(func(s *session) bool {
				return s.has(schemaChange) && slices.Contains(s.sent, "SET CONSTRAINTS ALL IMMEDIATE")
			})
	}},
	{"Renamings", "a wait, or `40P01`", func(d *difference) bool {
		// The server refuses the wait at once if the writer already waits for the renaming's transaction.
		closesCycle := d.waiter != nobody && d.fails("40P01", `quorate\.await_writers\(`)
		return renaming.MatchString(d.session.last()) && (d.quorate.waits() || closesCycle) || d.waitsFor(func(s *session) bool { return s.has(renaming) })
	}},
	{"A command that depends on an unfinished index", "`40001`", func(d *difference) bool {
		unfinished := d.besideConcurrentCommand() || d.session.missedBuild && d.isolation != "read committed"
		return d.layout == shared && unfinished && d.fails("40001", `a concurrent command has not finished`)
	}},
	{"Two changes of one table while there is a publication", "a wait, or `40001`", func(d *difference) bool {
		return d.layout == shared && d.published && strings.Contains(d.clue, "quorate.send_revised_facts") &&
			(d.waitsFor(func(s *session) bool { return s.has(schemaChange) }) || d.session.overtaken && d.meetsNewerRow())
	}},
	{"A change of a table whose partition is half detached", "`55000`", func(d *difference) bool {
		return d.layout == shared && d.fails("55000", `is half detached`)
	}},
	{"Schema changes under SERIALIZABLE", "`40001`", func(d *difference) bool {
		fails := (d.session.overtaken || d.session.has(schemaChange)) && hasDependencies(d.quorate.err)
		return d.isolation == "serializable" && (fails || d.otherCancelled)
	}},
	{"A new primary key or a renamed schema, with an old snapshot", "`40001`", func(d *difference) bool {
		return d.layout == shared && d.isolation != "read committed" && d.meetsNewerRow() && d.fails("40001", `quorate\.(identified|await_writers)\(`)
	}},
	{"A table's first trigger or its replica identity, beside a `GRANT`", "no wait", func(d *difference) bool {
		return d.layout == shared && d.plain.lock == "transactionid ShareLock" && d.quorate.err == nil && d.meetsGrant(setsFlag, d.plain.blockers)
	}},
	{"Adding or dropping a primary key, beside a `GRANT`", "a wait", func(d *difference) bool {
		return d.layout == shared && d.quorate.lock == "transactionid ShareLock" && d.meetsGrant(changesKey, d.quorate.blockers)
	}},
}

var (
	// setsFlag matches the commands that may write to a table's row in pg_class what Quorate has written there already.
	setsFlag = regexp.MustCompile(`^CREATE OR REPLACE TRIGGER|REFERENCES|REPLICA IDENTITY FULL`)
	grant    = regexp.MustCompile(`^(GRANT|REVOKE) `)
	// changesKey matches the commands after which Quorate changes a table's replica identity.
	changesKey = regexp.MustCompile(`^ALTER TABLE .*(ADD PRIMARY KEY|DROP CONSTRAINT .*_pkey)`)
)

// meetsGrant reports whether the statement is such a command and one of the blockers has changed privileges, or the reverse.
func (d *difference) meetsGrant(command *regexp.Regexp, blockers []int) bool {
	beside := func(own, other *regexp.Regexp) bool {
		return own.MatchString(d.session.last()) && slices.ContainsFunc(blockers, func(n int) bool { return d.sessions[n].has(other) })
	}
	return beside(command, grant) || beside(grant, command)
}

// cancelsAnother reports whether only PostgreSQL has cancelled the statement for its dependencies, and Quorate has cancelled
// another session's schema change instead. That shows only at the other session's COMMIT, so it sends that.
func (d *difference) cancelsAnother() bool {
	cancelled := func(o outcome) bool { return hasDependencies(o.err) }
	if !cancelled(d.plain) || d.quorate.err != nil || d.quorate.waits() {
		return false
	}
	server := d.world.quorate
	for n, c := range server.clients {
		open := d.sessions[n] != d.session && c.ended == nil && c.conn.TxStatus() == 'T'
		if open && d.sessions[n].has(schemaChange) && cancelled(c.run(server.t, "SET LOCAL lock_timeout = '1s'; COMMIT")) {
			return true
		}
	}
	return false
}

func (d *difference) besideConcurrentCommand() bool {
	return d.waiter != nobody && concurrentCommand.MatchString(d.sessions[d.waiter].last())
}

// endsChecks matches the statements at which a transaction's schema changes may be checked: its last, or an early check.
var endsChecks = regexp.MustCompile(`^(COMMIT|SET CONSTRAINTS)|` + schemaChange.String())

// fails reports whether Quorate has raised an error with this code, and with a message or a context that matches.
func (d *difference) fails(code, text string) bool {
	err := d.quorate.err
	return err != nil && err.Code == code && regexp.MustCompile(text).MatchString(err.Message+"\n"+err.Where)
}

// hasDependencies reports whether SERIALIZABLE has cancelled a transaction for its read/write dependencies. Several errors
// have that code and their messages are translated, so the server's source file tells them apart.
func hasDependencies(err *pgconn.PgError) bool {
	return err != nil && err.Code == "40001" && err.File == "predicate.c"
}

// meetsNewerRow reports whether the statement has failed on Quorate at a row that was changed after its snapshot.
func (d *difference) meetsNewerRow() bool {
	err := d.quorate.err
	return err != nil && err.Code == "40001" && slices.Contains([]string{"nodeModifyTable.c", "nodeLockRows.c", "trigger.c"}, err.File)
}

// waitsFor reports whether the statement waits on Quorate for such a session.
func (d *difference) waitsFor(such func(*session) bool) bool {
	return slices.ContainsFunc(d.quorate.blockers, func(n int) bool { return such(d.sessions[n]) })
}

// allowance returns the name under which the manual announces the difference, or an empty string.
func (d *difference) allowance() string {
	for _, a := range allowed {
		if !d.layout.isIndependent() && a.covers(d) {
			return a.name
		}
	}
	return ""
}

// TestManualHasTheList checks that the manual announces exactly the differences that are allowed.
func TestManualHasTheList(t *testing.T) {
	const heading = "### Errors and waits that PostgreSQL does not have"
	page, err := os.ReadFile("../../docs/reference/replication.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n"+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	_, table, _ := strings.Cut(section, "---|\n")
	link := regexp.MustCompile(`\[(.*)\]\(.*\)`)
	var got, want []string
	for line := range strings.Lines(table) {
		if cells := strings.Split(line, " | "); len(cells) > 2 {
			got = append(got, link.ReplaceAllString(strings.TrimPrefix(cells[0], "| "), "$1")+": "+cells[1])
		}
	}
	for _, a := range allowed {
		want = append(want, a.name+": "+a.seen)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the table below %q in docs/reference/replication.md has the rows\n%s\nwant\n%s", heading, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
