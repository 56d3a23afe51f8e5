package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quorate/paxosgroup/slotlog"
)

// A start does without a lost log directory that main's group does not need: the check warns.
func TestCheckOfALostLogDirectory(t *testing.T) {
	dir := t.TempDir()
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	set, _, err := slotlog.OpenSet(slotlog.SetConfig{SegmentBytes: 1 << 20, Dirs: []string{a, b}})
	if err == nil {
		err = errors.Join(set.Place(1), set.Close(), os.RemoveAll(b)) // main's group, in the first
	}
	if err != nil {
		t.Fatal(err)
	}
	out, err := execute(t, "check", "--config", regionFile(t, "region: r1\ndata_dir: "+dir+"/data\nlog: {dirs: ["+a+", "+b+"]}"))
	if exitCode(err) == exitUsage || !strings.Contains(out, "warning: log.dirs: log directory "+b+" is lost") {
		t.Errorf("%v\n%s", err, out)
	}
}

// regionFile writes a configuration whose PostgreSQL does not answer.
func regionFile(t *testing.T, text string) string {
	t.Helper()
	const rest = "\ntls: {insecure: true}\nenforce_pg_hba: true\npostgres: {dsn: \"postgres://postgres@/app?host=/nonexistent\"}\nregions: [{name: r1, peer: \"127.0.0.1:1\"}, {name: r2, peer: \"127.0.0.1:2\"}]\n"
	file := filepath.Join(t.TempDir(), "region.yaml")
	if err := os.WriteFile(file, []byte("cluster: demo\n"+text+rest), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// quorate check finds what would stop a start, before the sidecar is restarted.
func TestCheckOfTheMachine(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	data := filepath.Join(dir, "data")
	disk := filepath.Join(dir, "disk")
	for _, made := range []string{filepath.Join(data, "log"), filepath.Join(disk, "lost+found")} {
		if err := os.MkdirAll(made, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for path, text := range map[string]string{
		file:                                   "",
		filepath.Join(data, "identity.json"):   `{"cluster": "demo", "region": "r1", "began": true}`,
		filepath.Join(data, "log", "some.log"): "",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct{ name, text, says string }{
		{"a file as data_dir", "region: r1\ndata_dir: " + file, "data_dir: " + file + " is no directory"},
		{"a path through a file", "region: r1\ndata_dir: " + file + "/data", "data_dir: stat " + file + "/data: not a directory"},
		{"another region's data_dir", "region: r2\ndata_dir: " + data, "belongs to region r1 of cluster demo"},
		{"a log left behind", "region: r1\ndata_dir: " + data + "\nlog: {dir: " + disk + "}", "log.dir: there is no log in " + disk},
		{"several logs left behind", "region: r1\ndata_dir: " + data + "\nlog: {dirs: [" + disk + "/a, " + disk + "/b]}", "log.dirs: there is no log in " + disk + "/a, " + disk + "/b"},
		{"a file as log.dir", "region: r1\ndata_dir: " + data + "\nlog: {dir: " + file + "}", "log.dir: " + file + " is no directory"},
		{"nothing wrong", "region: r1\ndata_dir: " + data, ""},
		{"a new region", "region: r1\ndata_dir: " + dir + "/new", ""},
		// An address for documentation: no machine has it.
		{"another machine's address", "region: r1\ndata_dir: " + data + "\nlisten: {admin: \"192.0.2.5:7461\"}", "warning: listen.admin: 192.0.2.5 is not"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			out, err := execute(t, "check", "--config", regionFile(t, tc.text))
			wrong := tc.says != "" && !strings.HasPrefix(tc.says, "warning")
			if (exitCode(err) == exitUsage) != wrong {
				t.Errorf("exit code %d: %v", exitCode(err), err)
			}
			if told := out + err.Error(); !strings.Contains(told, tc.says) {
				t.Errorf("%s\nlacks %q", told, tc.says)
			}
		})
	}
}
