package sqlmap

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const page = objects + "/README.md"

var codeSpan = regexp.MustCompile("`([^`]+)`")

// A row is one row of a table of the page: its cells by the titles of their columns.
type row map[string]string

// code returns the names in a cell, joined by spaces.
func (r row) code(column string) string { return strings.Join(captures(codeSpan, r[column]), " ") }

// rowsOf returns the rows of all tables whose first column has a title.
func rowsOf(t *testing.T, title string) []row {
	t.Helper()
	var rows []row
	for table := range strings.SplitSeq(read(t, page), "\n\n") {
		if !strings.HasPrefix(table, "| "+title+" |") {
			continue
		}
		lines := strings.Split(strings.TrimSpace(table), "\n")
		titles := strings.Split(lines[0], "|")
		for _, line := range lines[2:] {
			cells := strings.Split(line, "|")
			if len(cells) != len(titles) {
				t.Fatalf("%s: a row does not have the columns of its table: %s", page, line)
			}
			r := row{}
			for i, cell := range cells {
				r[strings.TrimSpace(titles[i])] = strings.TrimSpace(cell)
			}
			rows = append(rows, r)
		}
	}
	if len(rows) == 0 {
		t.Fatalf("%s has no table that begins with the column %q", page, title)
	}
	return rows
}

func TestEventTriggersAreInTheOrderOfFiring(t *testing.T) {
	type trigger struct{ event, name, function string }
	var listed, created []trigger
	for _, r := range rowsOf(t, "event") {
		listed = append(listed, trigger{r.code("event"), r.code("trigger"), strings.TrimPrefix(r.code("function"), "pg_catalog.")})
	}
	creation := regexp.MustCompile(`CREATE EVENT TRIGGER "?([^"\s]+)"?\s+ON (\w+)[^;]*EXECUTE FUNCTION ([\w.]+\(\))`)
	for _, name := range productFiles(t, ".sql") {
		if !strings.HasPrefix(name, objects+"/") {
			continue
		}
		for _, match := range creation.FindAllStringSubmatch(read(t, name), -1) {
			created = append(created, trigger{match[2], match[1], match[3]})
		}
	}
	events := []string{"ddl_command_start", "table_rewrite", "sql_drop", "ddl_command_end"}
	slices.SortFunc(created, func(a, b trigger) int {
		return cmp.Or(cmp.Compare(slices.Index(events, a.event), slices.Index(events, b.event)), cmp.Compare(a.name, b.name))
	})
	if !slices.Equal(listed, created) {
		t.Errorf("%s has the event triggers\n%v\nbut they fire as\n%v", page, listed, created)
	}
}

func TestNamedFunctionsExist(t *testing.T) {
	functions := readSQL(t).functions
	named := captures(regexp.MustCompile("`([\\w.]+)\\(\\)`"), read(t, page))
	if len(named) == 0 {
		t.Fatalf("%s names no function", page)
	}
	for _, name := range named {
		if !functions[name] {
			t.Errorf("%s names %s(), which no file beside it defines", page, name)
		}
	}
}
