package fixes

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestEveryKindIsReadAsItIsWritten(t *testing.T) {
	for _, k := range All() {
		args := k.Parameters()
		if f, rest, ok := Leading(k.Text(args...)); !ok || f.Kind != k || !slices.Equal(f.Args, args) || rest != "" {
			t.Errorf("%q is read as %q with %q, before %q", k, f.Kind, f.Args, rest)
		}
	}
}

func TestEveryKindIsListed(t *testing.T) {
	source, err := os.ReadFile("kinds.go")
	if err != nil {
		t.Fatal(err)
	}
	if defined := strings.Count(string(source), " Kind = "); defined != len(All()) {
		t.Errorf("%d kinds are defined, and %d are listed", defined, len(All()))
	}
}

func TestReplace(t *testing.T) {
	for _, tc := range []struct{ name, text, want string }{
		{"a fix in a sentence", "it is down (systemctl start postgresql), so wait", "it is down (<>), so wait"},
		{"two fixes and a comment", "sudoedit /etc/quorate/region.yaml && systemctl restart quorate # everywhere", "<> && <> # everywhere"},
		{"a fix that consists of others is one", ReviveSidecar.Text(), "<>"},
		{"another unit", "systemctl restart quorate@shop; systemctl restart postgresql-16", ""},
		{"another program", "mysystemctl restart quorate", ""},
		{"a path with spaces", MoveDataDir.Text("/srv/my data"), "</srv/my data>"},
		{"a repeated argument must be the same", "systemctl stop quorate; mv a b.old", ""},
		{"a comment ends with its line", EditConfig.Text("remove it, or not") + "\nnext", "<remove it, or not>\nnext"},
		{"an argument does not span lines", "grep -r 'a\nb' /var/log/postgresql", ""},
		{"an argument is not empty", "less ", ""},
		{"a program at the beginning", "psql -d app", "<-d> app"},
		{"a program in a sentence", "see paxosctl doctor, or df -h", ""},
		{"a text that is not UTF-8", "\xff größer", ""},
	} {
		if tc.want == "" {
			tc.want = tc.text
		}
		if got := Replace(tc.text, func(f Fix) string { return "<" + strings.Join(f.Args, "|") + ">" }); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestArgumentsAreNotExpanded(t *testing.T) {
	if got, want := PermitCreation.Text("{file}"), "sudo install -d -m 0700 -o postgres {file} && sudo touch FILE"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// To read the fixes of a text and to write them again loses nothing.
func FuzzReplace(f *testing.F) {
	for _, k := range All() {
		f.Add("first " + k.Text() + " last")
		f.Add(k.Text("a b", "{file}"))
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got := Replace(text, Fix.String); got != text {
			t.Errorf("%q becomes %q", text, got)
		}
	})
}
