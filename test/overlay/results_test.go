package overlay

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestResults(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := Record(nil, nil); err == nil {
		t.Error("results were recorded without a file that names the columns")
	}
	const header = "bug\trun\treport\n"
	stays := Row("stays", "1", "one") + Row("stays", "2", "another")
	if err := os.Mkdir(filepath.Dir(ResultsFile), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(ResultsFile, []byte(header+Row("gone", "1", "x")+Row("again", "1", "two")+stays), 0o644); err != nil {
		t.Fatal(err)
	}
	rows := map[string]string{"again": Row("again", "12", "three"), "fresh": Row("fresh", "1", "four")}
	if err := Record([]string{"stays", "never run", "again", "fresh"}, rows); err != nil {
		t.Fatal(err)
	}
	got, err := ReadResults()
	if err != nil {
		t.Fatal(err)
	}
	if want := header + stays + rows["again"] + rows["fresh"]; string(got) != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	if !got.Has("stays", "2") || !got.Has("again", "12") || got.Has("again", "1") || got.Has("gain", "12") {
		t.Errorf("Has does not find exactly the rows of:\n%s", got)
	}
}

func TestRow(t *testing.T) {
	long := strings.Repeat("word ", 40)
	for _, tc := range []struct{ name, report, want string }{
		{"lines and tabs", "a | b\n\tc", "a | b c"},
		{"cut after a word", long, long[:139] + " …"},
		{"cut within the only word", strings.Repeat("ä", 100), strings.Repeat("ä", 70) + " …"},
	} {
		if got, want := Row("bug", "1", tc.report), "bug\t1\t"+tc.want+"\n"; got != want {
			t.Errorf("%s: got %q, want %q", tc.name, got, want)
		}
	}
}
