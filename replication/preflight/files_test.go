package preflight_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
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

// A reload accepts these, and they show only at the next start or promotion.
func TestCheckOfValuesThatLoad(t *testing.T) {
	s := postgrestest.Start(t, nil)
	path := filepath.Join(s.DataDir(), "postgresql.conf")
	sound, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		line, problem string
		named         bool
	}{
		{"shared_preload_libraries = 'plpgsql, pg_stat_statments'", "server_files", true},
		{`shared_preload_libraries = '"$libdir/plpgsql", pgoutput.so'`, "server_files", false},
		{"shared_preload_libraries = ''", "server_files", false},
		{"max_wal_senders = 0", "lower_limit", true},
		{"max_wal_senders = 50", "lower_limit", false},
		{"default_transaction_read_only = True", "default_transaction_read_only", true},
		{"default_transaction_read_only = off", "default_transaction_read_only", false},
	} {
		if err := os.WriteFile(path, []byte(string(sound)+"\n"+c.line+"\n"), 0); err != nil {
			t.Fatal(err)
		}
		if p, named := found(t, s)[c.problem]; named != c.named {
			t.Errorf("%s: got %+v", c.line, p)
		}
	}
}

func TestCheckOfAMissingCertificate(t *testing.T) {
	s := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "ALTER SYSTEM SET ssl = on", "SELECT pg_reload_conf()")
	eventually.NoError(t, time.Minute, "the check names the file", func(context.Context) error {
		if p := found(t, s)["server_files"]; !strings.Contains(p.Text, "server.key, which does not exist") {
			return fmt.Errorf("it has found %+v", p)
		}
		return nil
	})
}
