// Package manualtest keeps a program's page in docs/reference equal to the help texts of its commands.
package manualtest

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// CheckReference compares the program's page with its commands. With rewrite it writes the page
// first. The caller's package must be cmd/PROGRAM.
func CheckReference(t *testing.T, root *cobra.Command, rewrite bool) {
	t.Helper()
	path, want := "../../docs/reference/"+root.Name()+".md", reference(root)
	if rewrite {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s differs from the help texts; run: go test ./cmd/%s -run TestReference -rewrite", path, root.Name())
	}
	for _, cmd := range append(descendants(root), root) {
		if !strings.Contains(want, cmd.CommandPath()) {
			t.Errorf("%s does not name the command %s", path, cmd.CommandPath())
		}
		for _, f := range flagsOf(cmd) {
			if !strings.Contains(want, f.name) {
				t.Errorf("%s does not name the flag %s of %s", path, f.name, cmd.CommandPath())
			}
		}
	}
}
