package catalog_test

import (
	"os"
	"slices"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/loadedfiles"
	"quorate/test/eventually"
)

// A file counts as edited only if its contents differ from those that the server has loaded.
func TestFilesAreComparedByContents(t *testing.T) {
	_, own := installed(t)
	dataDir := t.TempDir()
	catalog.KeepLoadedFilesIn(dataDir)
	path := query[string](t, own, "SHOW hba_file")
	note := func() {
		t.Helper()
		file := loadedfiles.File{Path: path, Digest: query[string](t, own, "SELECT encode(sha256(pg_read_binary_file($1)), 'hex')", path)}
		record, _ := loadedfiles.Read(dataDir).Next(time.Now(), query[time.Time](t, own, "SELECT pg_conf_load_time()"), []loadedfiles.File{file})
		if err := record.Write(dataDir); err != nil {
			t.Fatal(err)
		}
	}
	note()
	original, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	write := func(content []byte) { // The server shows the time of a file in whole seconds.
		t.Helper()
		eventually.True(t, time.Minute, "the file to be newer than the reload", func() bool {
			return os.WriteFile(path, content, 0o600) == nil && query[bool](t, own, "SELECT (pg_stat_file($1)).change > pg_conf_load_time()", path)
		})
	}
	expect := func(when string, want ...string) {
		t.Helper()
		if got, err := catalog.UnloadedFiles(ctx(t), own); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: the unloaded files are %q, want %q: %v", when, got, want, err)
		}
	}
	write(original)
	expect("with equal contents")
	catalog.KeepLoadedFilesIn(t.TempDir())
	expect("without digests", path)
	catalog.KeepLoadedFilesIn(dataDir)
	expect("after a restart of the sidecar")

	write(append(slices.Clone(original), "# an edit\n"...))
	expect("after an edit", path)
	before := query[time.Time](t, own, "SELECT pg_conf_load_time()")
	postgrestest.Exec(t, own, "SELECT pg_reload_conf()")
	eventually.True(t, time.Minute, "the reload", func() bool { return query[bool](t, own, "SELECT pg_conf_load_time() <> $1", before) })
	note()
	expect("after the reload")
	write(original)
	expect("with the contents from before the reload", path)
}
