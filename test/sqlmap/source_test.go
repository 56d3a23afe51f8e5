package sqlmap

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"quorate/test/checkout"
)

const objects = "replication/catalog/objects"

// otherNames look like settings where they are a whole string in Go.
var otherNames = map[string]string{
	"quorate.cluster":      "an attribute of traces",
	"quorate.cut":          "a channel of notifications",
	"quorate.ddl":          "a prefix of logical messages",
	"quorate.local":        "a prefix of logical messages",
	"quorate.log":          "a file",
	"quorate.lost_":        "a prefix of messages between gateways",
	"quorate.open":         "a table",
	"quorate.opened":       "a sequence",
	"quorate.opened_below": "a sequence",
	"quorate.region":       "an attribute of traces",
	"quorate.sequences":    "a key among the settings of a message",
	"quorate.tags_from":    "a sequence",
	"quorate.undo_rows_":   "a prefix of tables",
}

var (
	// A definition at the start of a line is not one within the text of another function.
	definition  = regexp.MustCompile(`^CREATE OR REPLACE FUNCTION (?:quorate\.)?([\w.]+)\(`)
	commentLine = regexp.MustCompile(`(?m)^\s*--.*$`)
	sqlWrite    = regexp.MustCompile(`(?i)(?:\bset_config\(\s*'+|\b(?:RE)?SET\s+(?:LOCAL\s+|SESSION\s+)?)(quorate\.\w+)`)
	sqlRead     = regexp.MustCompile(`(?i)\bcurrent_setting\(\s*'+(quorate\.\w+)`)
	// settings.txt writes the number that is appended to such a name as N.
	numbered = regexp.MustCompile(`'(quorate\.\w+_)' \|\|`)
	goName   = regexp.MustCompile(`(?:^|\s-c)(quorate\.\w+)(?:$|=)`)
)

// An access is one function's or one directory's use of a setting.
type access struct {
	setting string
	verb    string // "writes" or "reads" for a function; "uses" for a directory
	user    string
}

// source is what the product's files say.
type source struct {
	accesses  map[access]bool
	functions map[string]bool // of objects, without the schema if that is quorate
}

func repository(t *testing.T) fs.FS {
	t.Helper()
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	return os.DirFS(root)
}

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := fs.ReadFile(repository(t), name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// productFiles lists the product's files with an extension, without tests and the packages that help them.
func productFiles(t *testing.T, extension string) []string {
	t.Helper()
	var names []string
	for _, top := range []string{"backup", "cmd", "deploy", "replication", "sidecar", "snapshot", "tracing"} {
		err := fs.WalkDir(repository(t), top, func(name string, _ fs.DirEntry, err error) error {
			if path.Ext(name) == extension && !strings.HasSuffix(name, "_test.go") && !strings.HasSuffix(path.Dir(name), "test") {
				names = append(names, name)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return names
}

// captures lists what the first group of a pattern matches in text.
func captures(pattern *regexp.Regexp, text string) []string {
	var all []string
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		all = append(all, match[1])
	}
	return all
}

func readSQL(t *testing.T) source {
	t.Helper()
	s := source{accesses: map[access]bool{}, functions: map[string]bool{}}
	for _, name := range productFiles(t, ".sql") {
		text := commentLine.ReplaceAllString(read(t, name), "")
		if path.Dir(name) == objects {
			s.addFunctions(name, text)
		} else {
			s.addUses(path.Dir(name), text)
		}
	}
	return s
}

// addFunctions gives each line of a file to the last function that has begun, or else to the file.
func (s source) addFunctions(file, text string) {
	function := path.Base(file)
	text = strings.ReplaceAll(text, "$create$\n", "$create$ ") // which begins the text of a generated function
	for line := range strings.Lines(text) {
		if match := definition.FindStringSubmatch(line); match != nil {
			function = match[1]
			s.functions[function] = true
		}
		s.add(function, "writes", captures(sqlWrite, line)...)
		s.add(function, "reads", captures(sqlRead, line)...)
		for _, prefix := range captures(numbered, line) {
			s.add(function, "writes", prefix+"N")
			s.add(function, "reads", prefix+"N")
		}
	}
}

func (s source) addUses(directory, sql string) {
	s.add(directory, "uses", captures(sqlWrite, sql)...)
	s.add(directory, "uses", captures(sqlRead, sql)...)
}

func (s source) add(user, verb string, settings ...string) {
	for _, setting := range settings {
		s.accesses[access{setting, verb, user}] = true
	}
}

// addGo adds the settings in strings. An exported constant counts where it is used, not where it is declared.
func (s source) addGo(t *testing.T) {
	t.Helper()
	type mention struct{ directory, identifier string }
	mentions := map[mention]bool{}
	constants := map[string][]string{} // the settings, by the name of a constant
	for _, name := range productFiles(t, ".go") {
		file, err := parser.ParseFile(token.NewFileSet(), name, read(t, name), parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		directory := path.Dir(name)
		ast.Inspect(file, func(node ast.Node) bool {
			switch node := node.(type) {
			case *ast.ValueSpec:
				if len(node.Values) == 1 && node.Names[0].IsExported() {
					if settings := settingsNamed(node.Values[0]); settings != nil {
						constants[node.Names[0].Name] = append(constants[node.Names[0].Name], settings...)
						return false
					}
				}
			case *ast.BasicLit:
				s.add(directory, "uses", settingsNamed(node)...)
				s.addUses(directory, stringValue(node))
			case *ast.Ident:
				mentions[mention{directory, node.Name}] = true
			}
			return true
		})
	}
	for m := range mentions {
		s.add(m.directory, "uses", constants[m.identifier]...)
	}
}

// stringValue returns the value of a string literal, and "" for any other expression.
func stringValue(expression ast.Expr) string {
	literal, ok := expression.(*ast.BasicLit)
	if !ok || literal.Kind != token.STRING {
		return ""
	}
	value, _ := strconv.Unquote(literal.Value) // the parser has accepted it
	return value
}

// settingsNamed returns the settings that a string literal names by themselves, before "=", or in an option -c.
func settingsNamed(expression ast.Expr) []string {
	var settings []string
	for _, name := range captures(goName, stringValue(expression)) {
		if otherNames[name] == "" {
			settings = append(settings, name)
		}
	}
	return settings
}
