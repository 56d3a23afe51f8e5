package restore

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/pflag"

	"quorate/backup"
)

func TestDamagedNoteOfAHoleStopsReplay(t *testing.T) {
	const fixture = "../../../backup/testdata/format1/" // its newest image is of 06:21:24
	for name, stops := range map[string]bool{
		"hole-20261226T062125.000000Z-00":     true,
		"hole-20261226T062123.000000Z-00":     false,
		"verified-20261226T062125.000000Z-00": false,
	} {
		dir := t.TempDir()
		notes := filepath.Join(dir, "0577c35f007d607c", "notes")
		err := errors.Join(os.CopyFS(dir, os.DirFS(fixture+"backup")), os.MkdirAll(notes, 0o700), os.WriteFile(filepath.Join(notes, name), []byte("torn"), 0o600))
		if err != nil {
			t.Fatal(err)
		}
		a, err := backup.Source{From: dir, IdentityFile: fixture + "backup.key", CAFile: fixture + "ca.crt"}.Open(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		_, err = Choose(t.Context(), a, Target{Kind: Latest})
		unreachable, stopped := errors.AsType[*UnreachableError](err)
		if stopped != stops || !stopped && err != nil {
			t.Fatalf("with a damaged %s: %v", name, err)
		}
		if stopped {
			if _, err := Choose(t.Context(), a, unreachable.Nearest); err != nil {
				t.Errorf("the target that it offers: %v", err)
			}
		}
	}
}

func TestPlanNeedsTheKey(t *testing.T) {
	const fixture = "../../../backup/testdata/format1/"
	source, wrong := backup.Source{From: fixture + "backup", CAFile: fixture + "ca.crt"}, filepath.Join(t.TempDir(), "wrong.key")
	if _, err := backup.NewKey(wrong); err != nil {
		t.Fatal(err)
	}
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	source.AddIdentityFlag(flags)
	for _, tc := range []struct {
		key  string
		want error
	}{{wrong, backup.ErrNoIdentity}, {fixture + "backup.key", nil}, {wrong, nil}} { // each is added to the ones before
		if err := flags.Set("identity", tc.key); err != nil {
			t.Fatal(err)
		}
		a, err := source.Open(t.Context())
		if err == nil {
			_, err = Choose(t.Context(), a, Target{Kind: ImageOnly})
		}
		if !errors.Is(err, tc.want) {
			t.Errorf("with %s: %v, want %v", tc.key, err, tc.want)
		}
	}
}
