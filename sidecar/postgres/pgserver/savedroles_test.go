package pgserver

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"quorate/replication/catalog"
	"quorate/replication/globals"
	"quorate/sidecar/host/config"
)

func TestDivideRoles(t *testing.T) {
	type roles = map[uint32]string
	follower := &catalog.AppliedGlobals{Mark: 7, State: globals.State{Roles: []globals.Role{{Name: "app"}}}, Roles: roles{16384: "app", 16385: "local"}}
	for name, tc := range map[string]struct {
		saved      *catalog.AppliedGlobals
		present    roles
		sameServer bool
		own, other []string
	}{
		"the region is new":          {nil, roles{16384: "app"}, false, []string{"app"}, nil},
		"the region has led":         {RolesOfLeader, follower.Roles, true, nil, []string{"app", "local"}},
		"nothing has changed":        {follower, follower.Roles, true, []string{"local"}, []string{"app"}},
		"a role was created":         {follower, roles{16385: "local", 24576: "stray"}, false, []string{"local"}, []string{"stray"}},
		"roles were renamed":         {follower, roles{16384: "a", 16385: "b"}, true, []string{"b"}, []string{"a"}},
		"the first role was created": {&catalog.AppliedGlobals{Mark: 7}, roles{16384: "stray"}, true, nil, []string{"stray"}},
		"the server is another":      {follower, roles{16384: "monitoring", 16390: "app"}, false, []string{"monitoring"}, []string{"app"}},
	} {
		if got := divideRoles(tc.saved, tc.present, tc.sameServer); !slices.Equal(got.Own, tc.own) || !slices.Equal(got.Other, tc.other) {
			t.Errorf("%s: got %+v, want own %q and other %q", name, got, tc.own, tc.other)
		}
	}
}

func TestDamagedRolesFileStopsSeeding(t *testing.T) {
	cfg := &config.Config{DataDir: t.TempDir(), ReplicateRoles: true}
	if saved, err := RolesBeforeSeeding(cfg); saved != nil || err != nil {
		t.Fatalf("without a file: got %v, %v", saved, err)
	}
	if err := os.WriteFile(filepath.Join(cfg.DataDir, rolesFile), []byte(`{"state":`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := RolesBeforeSeeding(cfg); err == nil {
		t.Error("a damaged file passes for none")
	}
}
