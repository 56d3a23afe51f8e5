package main

import (
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// In the pages of these tests ' stands for a backquote.
type pageCase struct {
	name, page string
	want       []string // without the file's name
}

func TestFences(t *testing.T) {
	checkPages(t, []pageCase{
		{"closed", "'''sh\nls\n'''\n\n~~~\nx\n~~~\n", nil},
		{"empty", "'''\n'''\n", nil},
		{"closed by the last bytes", "'''\nx\n'''", nil},
		{"closed in a list and a quotation", "- a\n\n  '''\n  x\n  '''\n\n> '''\n> x\n> '''\n", nil},
		{"left open", "a\n\n'''sh\nls\n", []string{"3: code fence is never closed"}},
		{"opened by the last bytes", "a\n\n'''", []string{"3: code fence is never closed"}},
		{"closed by too short a fence", "''''\nx\n'''\n", []string{"1: code fence is never closed"}},
		{"closed by the other character", "'''\nx\n~~~\n", []string{"1: code fence is never closed"}},
		{"ends with its list item", "- a\n  '''\n  x\n- b\n", []string{"2: code fence is never closed"}},
		{"ends with its quotation", "> '''\n> x\n\nb\n", []string{"1: code fence is never closed"}},
		{"swallows an opening fence", "'''\nx\n\nprose\n\n'''sh\nls\n'''\n", []string{"1: code fence is not closed before the opening fence in line 6"}},
		{"swallows a heading", "'''\nx\n\n## Next\n\n'''\n", []string{"1: code fence is not closed before the heading in line 4"}},
		{"swallows a table", "'''\nx\n| a | b |\n|---|:---:|\n'''\n", []string{"1: code fence is not closed before the table in line 4"}},
		{"swaps code and prose", "'''\nx\n\n## Next\n\n'''\ny\n'''\nprose\n", []string{"1: code fence is not closed before the heading in line 4", "8: code fence is never closed"}},
		{"a shorter fence inside", "''''\n'''sh\nls\n'''\n''''\n", nil},
		{"Markdown as an example", "'''markdown\n\n## Next\n\n|---|\n'''\n", nil},
		{"comments and psql's tables", "'''sh\n\n# one\n\n## two\nls\n---+---\n'''\n", nil},
	})
}

func TestLinks(t *testing.T) {
	checkPages(t, []pageCase{
		{"files and directories", "[a](other.md) [b](../main.go#L3) [c](/docs/other.md) [d](..) [e](./) [f](/) ![g](a%20b.svg) ![h](<a b.svg>)", nil},
		{"other sites", "[a](https://example.com/x#y) [b](mailto:a@example.com) [c](//example.com) <https://example.com>", nil},
		{"in code and comments", "'[a](no.md)' '[a][b]'\n\n'''\n[a](no.md)\n'''\n\n    [a](no.md)\n\n<!-- <a href=\"no.md\"> -->\n", nil},
		{"missing file", "a\nb [c\nd](no.md)", []string{"2: link to no.md: docs/no.md does not exist"}},
		{"missing image in a link", "[![a](no.svg)](other.md)", []string{"1: link to no.svg: docs/no.svg does not exist"}},
		{"in a table", "| a |\n|---|\n| b |\n| [c](no.md) |\n", []string{"4: link to no.md: docs/no.md does not exist"}},
		{"in HTML", "<p>\n<img src=\"no.svg\">\n</p>\n\na <a href=\"no.md\">b</a>", []string{"2: link to no.svg: docs/no.svg does not exist", "5: link to no.md: docs/no.md does not exist"}},
		{"wrong case", "[a](Other.md)", []string{"1: link to Other.md: docs/Other.md does not exist"}},
		{"untracked", "[a](draft.md)", []string{"1: link to draft.md: git does not track docs/draft.md"}},
		{"deleted", "[a](deleted.md)", []string{"1: link to deleted.md: docs/deleted.md does not exist"}},
		{"outside", "[a](../../x.md)", []string{"1: link to ../../x.md: it leaves the repository"}},
		{"empty", "[a]()", []string{"1: link to : the destination is empty"}},
		{"bad escape", "[a](%zz)", []string{`1: link to %zz: invalid URL escape "%zz"`}},
		{"space in the destination", "[a](a b.svg)", []string{"1: link [a] renders as text: its destination has a space or lacks the closing parenthesis"}},
		{"references", "[a][One] [one][] [one]\n\n[one]: other.md\n", nil},
		{"brackets in prose", "[y/N], \\[a][b] and [a] [b]\n[c]\n\n- [x] done\n", nil},
		{"undefined references", "a\n[*b* 'c'][one]\n[two][]", []string{"2: reference [one] is not defined", "3: reference [two] is not defined"}},
		{"reference to a missing file", "[a][one]\n\n[one]: no.md\n", []string{"1: link to no.md: docs/no.md does not exist"}},
	})
}

func TestAnchors(t *testing.T) {
	checkPages(t, []pageCase{
		{"of this and other pages", "# One\n[a](#one) [b](other.md#other-page) [c](..#read-me) [d](#) [e](#top) [f](other.md?plain=1#L1)", nil},
		{"punctuation", "## 5. What is 'log.max_bytes' - a *bound*?\n[a](#5-what-is-logmax_bytes---a-bound)", nil},
		{"markup", "## [A](other.md) &amp; _b_ <i>c</i> d\\_e '&lt;'\n[a](#a--b-c-d_e-lt)", nil},
		{"other alphabets and symbols", "## Größe → 2\n[a](#größe--2) [b](#gr%C3%B6%C3%9Fe--2)", nil},
		{"underlined heading", "One two\n---\n[a](#one-two)", nil},
		{"duplicates", "# A\n# A 1\n# A\n# A\n[a](#a) [b](#a-1) [c](#a-2) [d](#a-3)\n[e](#a-4)", []string{"6: link to #a-4: docs/page.md has no anchor #a-4"}},
		{"HTML", "- <a id=\"one\"></a>a\n\n<a name=\"two\">\n\n[a](#one) [b](#two)", nil},
		{"missing", "[a](other.md#no)", []string{"1: link to other.md#no: docs/other.md has no anchor #no"}},
		{"missing in a directory's README", "[a](../#no)", []string{"1: link to ../#no: README.md has no anchor #no"}},
		{"heading in code", "'''\n# One\n'''\n[a](#one)", []string{"4: link to #one: docs/page.md has no anchor #one"}},
	})
}

func TestDiary(t *testing.T) {
	const advice = ": describe the present here, and upgrades in docs/upgrading.md"
	checkPages(t, []pageCase{
		{"a commit", "a\n\nsince '0e3dff1'", []string{"3: 0e3dff1 looks like a commit" + advice}},
		{"in a table", "| a |\n|---|\n| a1cdcca4 |\n", []string{"3: a1cdcca4 looks like a commit" + advice}},
		{"across lines", "an older\nversion", []string{`1: "older version"` + advice}},
		{"numbers, words and ids", "1000000, defaced, '1f0c3a5be2d84c77'", nil},
		{"in output and addresses", "[a](https://example.com/0e3dff1)\n\n'''\n0e3dff1, an older version\n'''\n", nil},
	})
	for _, name := range []string{"CHANGELOG.md", "docs/upgrading.md", "docs/upgrading-older.md", decisionsDir + "a.md"} {
		if faults := parsePage(name, []byte("0e3dff1, an older version")).faults; len(faults) > 0 {
			t.Errorf("%s may tell history: %v", name, faults)
		}
	}
}

func TestCitations(t *testing.T) {
	// The source is put together here, because this file's own citations are checked too.
	source := strings.ReplaceAll(`// See DIR/log.md#the-log, and DIR/log.md.
// See DIR/log.md#terms and DIR/gone.md.
`, "DIR/", decisionsDir)
	faults, err := check(fstest.MapFS{
		decisionsDir + "log.md": {Data: []byte("# The log")},
		"main.go":               {Data: []byte(source)},
	}, []string{decisionsDir + "log.md", "main.go", "deleted.go"})
	if err != nil {
		t.Fatal(err)
	}
	want := []fault{
		{"main.go", 2, "reference to " + decisionsDir + "log.md#terms: " + decisionsDir + "log.md has no anchor #terms"},
		{"main.go", 2, "reference to " + decisionsDir + "gone.md: " + decisionsDir + "gone.md does not exist"},
	}
	if !slices.Equal(faults, want) {
		t.Errorf("got  %v\nwant %v", faults, want)
	}
}

func TestUsersAreNotSentToTheDecisions(t *testing.T) {
	for page, refused := range map[string]bool{
		"README.md": true, "docs/upgrading.md": true, "docs/guides/shards.md": true, "examples/README.md": true,
		"CONTRIBUTING.md": false, "docs/README.md": false, "docs/internals/paxos.md": false, decisionsDir + "a.md": false, "test/README.md": false,
	} {
		const decision = decisionsDir + "code.md"
		files := fstest.MapFS{page: {Data: []byte("[a](/" + decision + "#why) [b](/" + decisionsDir + ")\n")}, decision: {Data: []byte("# Why\n")}}
		faults, err := check(files, []string{page, decision})
		if err != nil {
			t.Fatal(err)
		}
		if refused && len(faults) != 2 || !refused && len(faults) != 0 {
			t.Errorf("%s has the faults %v, but refusing both links is %v", page, faults, refused)
		}
	}
}

func check(files fs.FS, tracked []string) ([]fault, error) {
	repo, err := readRepository(files, tracked)
	if err != nil {
		return nil, err
	}
	return repo.checkTexts()
}

// checkPages checks each case as docs/page.md of a small repository, in each encoding.
func checkPages(t *testing.T, cases []pageCase) {
	encodings := map[string]func(string) string{
		"LF":   func(s string) string { return s },
		"CRLF": func(s string) string { return strings.ReplaceAll(s, "\n", "\r\n") },
		"BOM":  func(s string) string { return "\uFEFF" + s },
	}
	tracked := []string{"README.md", "main.go", "docs/page.md", "docs/other.md", "docs/a b.svg", "docs/deleted.md"}
	for _, c := range cases {
		for name, encode := range encodings {
			t.Run(c.name+"/"+name, func(t *testing.T) {
				faults, err := check(fstest.MapFS{
					"README.md":     {Data: []byte(encode("# Read me\n"))},
					"main.go":       {Data: []byte("// [a](no.md)\n")},
					"docs/page.md":  {Data: []byte(encode(strings.ReplaceAll(c.page, "'", "`")))},
					"docs/other.md": {Data: []byte(encode("# Other page\n"))},
					"docs/a b.svg":  {},
					"docs/draft.md": {Data: []byte("```\n")},
				}, tracked)
				if err != nil {
					t.Fatal(err)
				}
				var got []string
				for _, f := range faults {
					got = append(got, strings.TrimPrefix(f.String(), "docs/page.md:"))
				}
				if !slices.Equal(got, c.want) {
					t.Errorf("got  %q\nwant %q", got, c.want)
				}
			})
		}
	}
}

func TestNothingToCheckIsAnError(t *testing.T) {
	if _, err := check(fstest.MapFS{"main.go": {}}, []string{"main.go"}); err == nil {
		t.Error("a repository without Markdown passed")
	}
}
