package profile

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/checks/profile/profilepb"
)

func TestSettingsThatDiffer(t *testing.T) {
	type setting = profilepb.Setting
	for _, tc := range []struct {
		name        string
		here, there *setting
		fix         string // empty: no difference
	}{
		{"the defaults of two major versions", &setting{Name: "max_locks_per_transaction", Value: "64", IsDefault: true}, &setting{Value: "128", IsDefault: true}, ""},
		{"a setting that the leader's version lacks", &setting{Name: "transaction_timeout", Value: "5s"}, &setting{Name: "ssl"}, ""},
		{"spellings of a locale", &setting{Name: "lc_time", Value: "en_US.utf8"}, &setting{Value: "en_US.UTF-8"}, ""},
		{"spellings of libraries", &setting{Name: "shared_preload_libraries", Value: "plpgsql, b,a"}, &setting{Value: `"$libdir/a", b`}, ""},
		{"a limit", &setting{Name: "max_connections", Value: "100", IsDefault: true, Restart: true}, &setting{Value: "400"},
			"ALTER SYSTEM SET max_connections = '400'; -- restart the server"},
		{"the command line", &setting{Name: "max_connections", Value: "100", CommandLine: true}, &setting{Value: "400"},
			"-- set max_connections to '400' on the server's command line, then restart the server"},
		{"a missing library", &setting{Name: "shared_preload_libraries", Value: "a", Restart: true}, &setting{Value: "a,b"},
			"ALTER SYSTEM SET shared_preload_libraries = 'a', 'b'; -- restart the server"},
		{"no library", &setting{Name: "shared_preload_libraries", Value: "a", Restart: true}, &setting{},
			"ALTER SYSTEM RESET shared_preload_libraries; -- set shared_preload_libraries = '' in postgresql.conf, then restart the server"},
	} {
		if tc.there.Name == "" {
			tc.there.Name = tc.here.Name
		}
		c := comparison{here: &profilepb.Profile{AlterSystem: true, Settings: []*setting{tc.here}}, there: &profilepb.Profile{Settings: []*setting{tc.there}}}
		if p := c.compareSettings(); p.Fix != tc.fix {
			t.Errorf("%s: %q, want the fix %q", tc.name, p, tc.fix)
		}
		if c.there = nil; c.problems() != nil {
			t.Errorf("%s: differs from a leader without a profile", tc.name)
		}
	}
}

// Operators rotate the password region by region, in any order, by typing it or by copying a verifier. Between
// rotations servers are replaced. Two regions are reported exactly while their passwords differ.
func TestRotationsOfThePassword(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		seen, passwords := make([]sighting, 2+random.IntN(4)), map[int]int{}
		var now int64
		var story []string
		look := func(region int, server string, digest []byte, password int) {
			var others []*profilepb.Password
			for i, s := range seen {
				if i != region {
					others = append(others, s.password())
				}
			}
			if now++; digest == nil {
				digest = fmt.Append(nil, "salt", now)
			}
			seen[region], passwords[region] = seen[region].next(server, digest, time.Unix(now, 0), others), password
			story = append(story, fmt.Sprintf("region %d, server %s: password %d, %s", region, server, password, digest))
			for a := range passwords {
				for b := range passwords {
					c := comparison{here: &profilepb.Profile{Password: seen[a].password()}, there: &profilepb.Profile{Password: seen[b].password()}}
					if p := c.comparePasswords(); (p.Text != "") != (passwords[a] != passwords[b]) || strings.Contains(p.Text+p.Fix, "salt") {
						t.Fatalf("seed %d: regions %d and %d: %q after\n%s", seed, a, b, p, strings.Join(story, "\n"))
					}
				}
			}
		}
		for region := range seen {
			look(region, "first", nil, 0)
		}
		for password := 1; password < 6; password++ {
			var last []byte
			for _, region := range random.Perm(len(seen)) {
				if random.IntN(2) == 0 {
					last = nil
				}
				look(region, seen[region].Server, last, password)
				last = seen[region].Digest
			}
			for range random.IntN(len(seen) + 1) {
				look(random.IntN(len(seen)), fmt.Sprint("new", now), nil, password)
			}
		}
	}
}

func TestNewer(t *testing.T) {
	k := New(Config{Region: "r1", Others: func() []string { return []string{"r2", "learner", "silent"} }, Voter: func(r string) bool { return r != "learner" }})
	for region, major := range map[string]uint32{"r1": 18, "r2": 18, "learner": 15} {
		k.set(region, &profilepb.Profile{Major: major})
	}
	if k.Newer("r1") {
		t.Error("a region gives way to a learner")
	}
	k.set("r2", &profilepb.Profile{Major: 17})
	if !k.Newer("r1") || k.Newer("r2") || k.Newer("silent") {
		t.Errorf("newer are r1: %v, r2: %v, a region without a profile: %v", k.Newer("r1"), k.Newer("r2"), k.Newer("silent"))
	}
}
