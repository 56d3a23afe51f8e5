package overlay

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestKeptLogsAreRemovedWhereverTheyAre(t *testing.T) {
	parent := t.TempDir()
	ours, other := filepath.Join(parent, "quorate-cluster-1"), filepath.Join(parent, "other")
	if err := errors.Join(os.Mkdir(ours, 0o700), os.Mkdir(other, 0o700)); err != nil {
		t.Fatal(err)
	}
	RemoveKeptLogs([]byte("logs are kept in " + ours + "\nlogs are kept in " + other + "\n"))
	if left, err := filepath.Glob(filepath.Join(parent, "*")); err != nil || !slices.Equal(left, []string{other}) {
		t.Errorf("%v are left, and only %s should be: %v", left, other, err)
	}
}
