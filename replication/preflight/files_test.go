package preflight_test

import (
	"os"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The view pg_file_settings has an error for a wrong value, and also for a right one that needs a restart.
func TestCheckOfErrorsInFiles(t *testing.T) {
	s := postgrestest.Start(t, nil)
	var path string
	if err := postgrestest.Connect(t, s, "postgres").QueryRow(t.Context(), "SHOW config_file").Scan(&path); err != nil {
		t.Fatal(err)
	}
	sound, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]string{
		"work_mem = 64 MB":                 "syntax error",
		"shared_buffers = '1gb'":           "shared_buffers: setting could not be applied",
		"include 'missing.conf'":           "missing.conf",
		"max_files_per_process = 999":      "",
		"full_page_writes = 'true'":        "",
		"max_slot_wal_keep_size = '-1 MB'": "",
	} {
		if err := os.WriteFile(path, []byte(string(sound)+"\n"+line+"\n"), 0); err != nil {
			t.Fatal(err)
		}
		problems := found(t, s)
		if p, named := problems["configuration_error"]; named != (want != "") || !strings.Contains(p.Text, want) || named && !strings.Contains(p.Text, path) || p.Fatal {
			t.Errorf("%s: got %+v, want %q", line, p, want)
		}
		if p, named := problems["after_restart"]; named {
			t.Errorf("%s: %+v", line, p)
		}
	}
}
