package health

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var quoted = regexp.MustCompile("`([^`]+)`")

// row is a line of the runbook's table of HEALTH.
type row struct{ says, remedy string }

var sectionLink = regexp.MustCompile(`\]\((#[^)]+)\)`)

// section returns the section of the runbook to which the row links, or an empty one.
func (r row) section() Section {
	if link := sectionLink.FindStringSubmatch(r.remedy); link != nil {
		return Section(link[1])
	}
	return ""
}

// readRunbook returns the runbook, and the rows of each code.
func readRunbook(t *testing.T) (page string, rows map[Kind][]row) {
	t.Helper()
	text, err := os.ReadFile("../../../docs/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(text), "\n### In `paxosctl status`\n")
	table, _, _ = strings.Cut(table, "\n#")
	rows = map[Kind][]row{}
	for line := range strings.Lines(table) {
		cells := strings.Split(strings.TrimSpace(line), "|")
		if cells[0] != "" || len(cells) == 1 {
			continue
		}
		if len(cells) != 5 {
			t.Fatalf("a row needs a code, a message and a remedy: %s", line)
		}
		for _, code := range quoted.FindAllStringSubmatch(cells[1], -1) {
			rows[Kind(code[1])] = append(rows[Kind(code[1])], row{cells[2], cells[3]})
		}
	}
	return string(text), rows
}

func TestRunbookHasEveryKind(t *testing.T) {
	page, rows := readRunbook(t)
	sections := map[Section]bool{}
	for _, heading := range regexp.MustCompile(`(?m)^#+ (.*)`).FindAllStringSubmatch(page, -1) {
		sections[Section("#"+strings.NewReplacer(" ", "-", "`", "", ",", "", ".", "").Replace(strings.ToLower(heading[1])))] = true
	}
	for _, kind := range All() {
		own := append([]Section{kind.definition().section}, causes[kind]...)
		for _, section := range own {
			links := func(r row) bool { return section == inTable || r.section() == section }
			if !sections[section] {
				t.Errorf("%s: the runbook has no section %s", kind, section)
			} else if !slices.ContainsFunc(rows[kind], links) {
				t.Errorf("%s: the runbook's table needs a row with this code that leads to %s", kind, section)
			}
		}
		for _, r := range rows[kind] {
			if section := r.section(); section != "" && !slices.Contains(own, section) {
				t.Errorf("%s: a row leads to %s, but no problem does: define that cause in sections.go", kind, section)
			}
		}
		if own[0] == inTable && kind.NeedsAction() && kind != LeaseDiffers && kind != Unclassified {
			t.Errorf("%s needs a section of its own, to which paxosctl doctor can link", kind)
		}
	}
	for _, section := range []Section{NoRestoreVerified, Discarded} {
		if !sections[section] {
			t.Errorf("the runbook has no section %s", section)
		}
	}
	for kind := range rows {
		if !All().Has(kind) {
			t.Errorf("the runbook has the code %s, and kinds.go does not", kind)
		}
	}
}

func TestLinkOfAProblem(t *testing.T) {
	for _, c := range []struct {
		kind    Kind
		section Section
		want    string
	}{
		{OutOfService, "", "docs/troubleshooting.md#postgresql-is-down"}, // also from a sidecar that sends no section
		{OutOfService, ForeignServer, "docs/troubleshooting.md#the-server-belongs-to-another-region"},
		{"of_a_later_release", "", "docs/troubleshooting.md#in-paxosctl-status"},
		{"", NoRestoreVerified, "docs/troubleshooting.md#no-restore-was-verified"},
		{"", "", ""},
	} {
		if got := Runbook(c.kind, c.section); got != c.want {
			t.Errorf("Runbook(%q, %q) = %q, want %q", c.kind, c.section, got, c.want)
		}
	}
}

func TestRunbookAgreesOnWhatNeedsAction(t *testing.T) {
	_, rows := readRunbook(t)
	hasRemedy := func(r row) bool { return !strings.Contains(r.remedy, "You need not do anything") }
	for _, kind := range All() {
		if remedied := slices.ContainsFunc(rows[kind], hasRemedy); remedied != kind.NeedsAction() {
			t.Errorf("%s: the runbook has a remedy: %v, but the kind needs action: %v", kind, remedied, kind.NeedsAction())
		}
	}
}

// A message that is spelled out where it is reported must be quoted in a row of its kind. For one that
// another function puts together, the row of the kind has to do.
func TestRunbookQuotesTheMessages(t *testing.T) {
	_, rows := readRunbook(t)
	byName, checked := map[string]Kind{}, 0
	inspectSource(t, "kinds.go", func(n ast.Node) {
		if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 {
			if call, ok := spec.Values[0].(*ast.CallExpr); ok {
				byName[spec.Names[0].Name] = Kind(literals(call.Args[0]))
			}
		}
	})
	inspectSource(t, "../..", func(n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if !ok || len(call.Args) != 2 {
			return
		}
		problem, ok := withoutSection(call.Args[1]).(*ast.CallExpr)
		kind := byName[nameInHealth(call.Args[0])]
		if !ok || kind == "" || nameInHealth(problem.Fun) != "Of" {
			return
		}
		if message := literals(problem.Args[0]); len(message) >= 20 {
			checked++
			if !slices.ContainsFunc(rows[kind], func(r row) bool { return quotes(r.says, message) }) {
				t.Errorf("%s: no row of the runbook with this code quotes %q", kind, message)
			}
		}
	})
	if checked < 10 {
		t.Errorf("only %d messages were found in the source", checked)
	}
}

// withoutSection returns X of the expression X.In(section), and any other expression as it is.
func withoutSection(e ast.Expr) ast.Expr {
	if call, ok := e.(*ast.CallExpr); ok {
		if method, ok := call.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "In" {
			return method.X
		}
	}
	return e
}

// quotes reports whether a cell has a quotation of some length whose parts between the ellipses are all in a message.
func quotes(cell, message string) bool {
	lacks := func(words string) bool { return !strings.Contains(message, strings.TrimSpace(words)) }
	for _, q := range quoted.FindAllStringSubmatch(cell, -1) {
		if text := strings.TrimPrefix(q[1], "ok, but "); len(text) >= 20 && !slices.ContainsFunc(strings.Split(text, "…"), lacks) {
			return true
		}
	}
	return false
}

// inspectSource visits the syntax of the product's files under a path that can name a kind.
func inspectSource(t *testing.T, root string, visit func(ast.Node)) {
	t.Helper()
	err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		if err != nil || !strings.Contains(string(source), "health") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
		if err == nil {
			ast.Inspect(file, func(n ast.Node) bool { visit(n); return true })
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// nameInHealth returns X of the expression health.X.
func nameInHealth(e ast.Expr) string {
	if s, ok := e.(*ast.SelectorExpr); ok {
		if pkg, ok := s.X.(*ast.Ident); ok && pkg.Name == "health" {
			return s.Sel.Name
		}
	}
	return ""
}

// literals joins the constant strings of an expression.
func literals(e ast.Expr) (joined string) {
	ast.Inspect(e, func(n ast.Node) bool {
		if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
			text, _ := strconv.Unquote(lit.Value)
			joined += text
		}
		return true
	})
	return joined
}

func TestKindsAreOrderedBySeverity(t *testing.T) {
	order := []Severity{Alarm, Fault, Note}
	if !slices.IsSortedFunc(All(), func(a, b Kind) int { return slices.Index(order, a.Severity()) - slices.Index(order, b.Severity()) }) {
		t.Errorf("HEALTH would not list the most serious problem first: %v", All())
	}
	if len(definitions) != len(kinds) {
		t.Errorf("a code is defined twice: %v", All())
	}
}

// Scripts and alerts compare these codes.
func TestReleasedCodesStay(t *testing.T) {
	released, err := os.ReadFile("testdata/codes.txt")
	if err != nil {
		t.Fatal(err)
	}
	for code := range strings.FieldsSeq(string(released)) {
		if !All().Has(Kind(code)) {
			t.Errorf("the code %s is gone", code)
		}
	}
}
