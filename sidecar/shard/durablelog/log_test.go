package durablelog

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/sidecar/host/config"
)

// TestLogInSeveralDirectories: a lost directory matters if the group lives there, and
// the group is never created again elsewhere.
func TestLogInSeveralDirectories(t *testing.T) {
	dir := t.TempDir()
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	cfg := &config.Config{Log: config.Log{Dirs: []string{a, b}, SegmentBytes: 1 << 20}}
	open := func() (Log, map[paxosgroup.GroupID]paxosgroup.Restored, error) {
		return Open(cfg, slog.New(slog.DiscardHandler))
	}
	slots, _, err := open()
	if err != nil {
		t.Fatal(err)
	}
	member := paxosgroup.Member{ID: 1, Region: "r", Kind: paxosgroup.Voter}
	base := paxosgroup.Base{Membership: paxosgroup.Membership{NextID: 2, Members: []paxosgroup.Member{member}}}
	if err := Start(slots, MainGroup, base); err != nil {
		t.Fatal(err)
	}
	if err := slots.Close(); err != nil {
		t.Fatal(err)
	}
	for _, lost := range []string{a, b} {
		if err := os.Rename(lost, lost+".away"); err != nil {
			t.Fatal(err)
		}
		without, checked := Check(cfg.Log)
		if l, ok := errors.AsType[*slotlog.LostError](errors.Join(without...)); ok != (lost == b) || ok && l.Dir != b {
			t.Errorf("without %s the check warns of %v", lost, without)
		}
		slots, restored, err := open()
		if checked != err && (checked == nil || err == nil || !strings.Contains(err.Error(), checked.Error())) {
			t.Errorf("the check says %v, the start %v", checked, err)
		}
		if err == nil {
			if err := slots.Close(); err != nil {
				t.Error(err)
			}
		}
		_, has := restored[MainGroup]
		if l, ok := errors.AsType[*slotlog.LostError](err); lost == a && (!ok || l.Dir != a || !strings.Contains(err.Error(), "move data_dir and all of log.dirs away")) {
			t.Errorf("without the group's directory: %v", err)
		} else if lost == b && (err != nil || !has) {
			t.Errorf("without the other: %v", err)
		}
		if err := os.Rename(lost+".away", lost); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(filepath.Join(a, "lost+found"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := Remove(cfg.Log); err != nil {
		t.Fatal(err)
	}
	slots, restored, err := open()
	if err != nil || len(restored) != 0 {
		t.Fatalf("after it was removed: %v, %v", restored, err)
	}
	if err := slots.Close(); err != nil {
		t.Error(err)
	}
}

// The check takes no lock and writes nothing, so that it can be made beside a running sidecar.
func TestCheckLogBesideASidecar(t *testing.T) {
	dir := t.TempDir()
	a, b, alone := filepath.Join(dir, "a"), filepath.Join(dir, "b"), filepath.Join(dir, "alone")
	slots, _, err := Open(&config.Config{Log: config.Log{Dirs: []string{a, b}, SegmentBytes: 1 << 20}}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer slots.Close()
	if err := Start(slots, MainGroup, paxosgroup.Base{Membership: paxosgroup.Membership{NextID: 2, Members: []paxosgroup.Member{{ID: 1, Region: "r", Kind: paxosgroup.Voter}}}}); err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		log  config.Log
		says string
	}{
		{config.Log{Dirs: []string{a, b}}, ""},
		{config.Log{Dirs: []string{b, a, alone}}, ""},
		{config.Log{Dirs: []string{a}}, ""},
		{config.Log{Dirs: []string{b}}, a + " is no longer listed, but holds groups [1]"},
		{config.Log{Dir: a}, "is one of several"},
		{config.Log{Dir: alone}, ""},
	} {
		if lost, err := Check(tc.log); len(lost) > 0 || (err == nil) != (tc.says == "") || err != nil && !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%+v: %v, lost %v, want %q", tc.log, err, lost, tc.says)
		}
	}
	if _, err := os.Stat(alone); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the check made a directory: %v", err)
	}
}
