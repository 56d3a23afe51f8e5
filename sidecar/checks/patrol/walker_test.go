package patrol

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"quorate/replication/verify"
	"quorate/sidecar/status/health"
)

// scene is a walker over fake databases, on a fake clock.
type scene struct {
	*fake
	t *testing.T
	w *walker
}

func play(t *testing.T, name string, story func(s *scene)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &scene{fake: newFake(), t: t}
			s.lead("r1", State{})
			story(s)
		})
	})
}

// lead has a region take over with a State that has travelled.
func (s *scene) lead(region string, from State) {
	state, err := decodeState(from.encode())
	if err != nil {
		s.t.Fatal(err)
	}
	s.self, s.leader = region, region
	s.w = &walker{self: region, all: s.fake, every: 24 * time.Hour, budgets: newBudgets(), state: state}
}

func (s *scene) run(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(turnsApart) {
		s.w.turn(s.t.Context(), s.attendance())
	}
}

func (s *scene) health(region string) *health.Report {
	r := &health.Report{}
	s.w.state.report(region, region == s.self, r)
	return r
}

// want checks the leader's HEALTH, and whether a pass has found everything equal.
func (s *scene) want(text string, equal bool) {
	s.t.Helper()
	if got := s.health(s.self).String(); got != text || s.w.state.EqualAt.IsZero() == equal {
		s.t.Errorf("HEALTH is %q, and the comparison says %q; want %q, and equal: %t", got, s.w.state.comparison(), text, equal)
	}
}

func (s *scene) wantDecided(n int) {
	s.t.Helper()
	if len(s.decided) != n {
		s.t.Errorf("the log was asked %d times, want %d", len(s.decided), n)
	}
}

func (s *scene) wantNote(part string) {
	s.t.Helper()
	if note := s.w.state.comparison().Note; !strings.Contains(note, part) {
		s.t.Errorf("the note is %q, want %q in it", note, part)
	}
}

func TestFurtherDatabases(t *testing.T) {
	play(t, "differences are found in their own database, and end with it", func(s *scene) {
		s.create("t", 10, true)
		s.further = []string{"my shop", "wiki"}
		s.rows["r2"]["my shopt"] = map[string]string{key(1): "only here"}
		s.rows["r3"]["wiki"] = map[string]string{"public.extra": "only here"}
		s.run(5 * time.Minute)
		var found []string
		for _, f := range s.w.state.Findings {
			command, _, _ := strings.Cut(f.wayOut(), " #")
			found = append(found, f.String()+": "+command)
		}
		const want = "the definitions of relation public.extra (database wiki) in r3 are not those in r1, r2: paxosctl verify --database=wiki\n" +
			"rows of public.t (database my shop) in r2 are not those in r1, r3: paxosctl verify --database='my shop' public.t"
		if got := strings.Join(found, "\n"); got != want || !s.w.state.EqualAt.IsZero() {
			s.t.Errorf("found:\n%s", got)
		}
		s.further = nil
		s.run(10 * time.Minute)
		s.want("ok", true)
	})
}

func TestUpgrade(t *testing.T) {
	play(t, "each step of an upgrade is followed by a pass, and a restart by none", func(s *scene) {
		s.create("t", 10, true)
		s.run(5 * time.Minute)
		s.builds = []string{"", "new"}
		s.lead("r2", s.w.state)
		s.run(5 * time.Minute)
		s.want("ok", true)
		s.rows["r3"]["t"][key(1)] = "lost"
		s.lead("r1", s.w.state)
		s.run(time.Hour)
		s.want("ok", true)
		s.builds = []string{"new"}
		s.run(time.Minute)
		if !s.w.state.comparison().Differ {
			s.t.Errorf("a minute after the upgrade, the comparison says %q", s.w.state.comparison())
		}
	})
	play(t, "a running pass begins again", func(s *scene) {
		s.create("t", 10, true)
		s.rows["r3"]["t"][key(1)] = "lost"
		began := time.Now()
		s.lead("r1", State{Began: began, Pass: &Pass{Began: began, Schema: true, Table: &s.tables[0], Done: 1}})
		s.builds = []string{"new"}
		s.run(time.Minute)
		if !s.w.state.comparison().Differ {
			s.t.Errorf("a minute after the upgrade, the comparison says %q", s.w.state.comparison())
		}
	})
}

func TestRows(t *testing.T) {
	play(t, "rows that are written all the time cause no lock", func(s *scene) {
		s.create("t", 1500, true)
		n := 0
		s.beforeLook = func(string) {
			n++
			s.write("t", key(7), strconv.Itoa(n))
			s.write("t", key(5000+n), "new")
		}
		s.run(time.Minute)
		s.want("ok", true)
		s.wantDecided(0)
	})
	play(t, "a row that changes back between all readings raises no alarm", func(s *scene) {
		s.create("t", 10, true)
		s.beforeLook = func(region string) { s.write("t", key(7), strconv.FormatBool(region == "r1")) }
		if found, err := s.w.rows(s.t.Context(), verify.Part{Table: &s.tables[0]}, []string{"r2"}, nil); found != nil || !errors.Is(err, errBusy) {
			s.t.Errorf("found %+v, %v; want no result", found, err)
		}
		s.wantDecided(1)
	})
	for name, damage := range map[string]func(rows map[string]string){
		"different": func(rows map[string]string) { rows[key(1200)] = "other" },
		"missing":   func(rows map[string]string) { delete(rows, key(1200)) },
		"extra":     func(rows map[string]string) { rows[key(1200)+"x"] = "other" },
	} {
		play(t, "a row is "+name+" until it is repaired", func(s *scene) {
			s.create("t", 1500, true)
			damage(s.rows["r3"]["t"])
			s.run(3 * time.Minute)
			const alarm = "the regions differ: rows of public.t in r3 are not those in r1, r2"
			s.want(alarm, false)
			s.wantDecided(1)
			if n := max(len(s.list("r1", s.decided[0])), len(s.list("r3", s.decided[0]))); n != 1 {
				s.t.Errorf("%d rows were read under the lock, want 1", n)
			}
			if r := s.health("r3"); r.String() != alarm || !r.Healthy() || !strings.HasPrefix(r.Errors()[0].Fix, "paxosctl verify public.t #") || s.health("r2").String() != "ok" {
				s.t.Errorf("r3 reports %v, and r2 %q", r.Errors(), s.health("r2"))
			}
			s.rows["r3"]["t"] = s.rows["r1"]["t"]
			s.down["r3"] = true
			s.run(time.Minute)
			s.want(alarm, false)
			s.down["r3"] = false
			s.run(time.Minute)
			s.want("ok", true)
		})
	}
	play(t, "the region that compares differs from the leader of a shard", func(s *scene) {
		s.create("t", 10, true)
		s.leader, s.rows["r1"]["t"][key(3)] = "r2", "other"
		s.run(time.Minute)
		s.want("the regions differ: rows of public.t in r1 are not those in r2, r3", false)
	})
	play(t, "a table that cannot be locked is only suspected", func(s *scene) {
		s.create("t", 10, true)
		s.locked, s.rows["r2"]["t"][key(3)] = true, "other"
		s.run(5 * time.Minute)
		s.want("ok, but it seems that rows of public.t in r2 are not those in r1, which is not proven, because the table could not be locked without keeping writers waiting", false)
		s.wantDecided(1)
	})
	play(t, "a small table without a key is locked as a whole", func(s *scene) {
		s.create("t", 10, false)
		delete(s.rows["r2"]["t"], key(3))
		s.run(time.Minute)
		s.want("the regions differ: rows of public.t in r2 are not those in r1, r3", false)
		s.tables, s.changes = nil, s.changes+1
		s.run(time.Minute)
		s.want("ok", true)
	})
	play(t, "a large one is not locked", func(s *scene) {
		s.create("t", 10, false)
		delete(s.rows["r2"]["t"], key(3))
		found, err := s.w.rows(s.t.Context(), verify.Part{Table: &s.tables[0], Count: lockedMax + 1}, []string{"r2"}, nil)
		if err != nil || found == nil || found.Unproven == "" {
			s.t.Errorf("found %+v, %v", found, err)
		}
		s.wantDecided(0)
	})
}

func TestSchema(t *testing.T) {
	const alarm = "the regions differ: the definitions of relation public.t in r2 are not those in r1, r3"
	play(t, "a change that was not captured is found within a minute", func(s *scene) {
		s.run(time.Minute)
		s.rows["r2"][definitions]["public.t"] = "another owner"
		s.run(time.Minute)
		s.want(alarm, true)
		s.run(10 * time.Minute)
		s.wantDecided(1)
		s.write(definitions, "public.t", "mended")
		s.run(turnsApart)
		s.want("ok", true)
	})
	play(t, "commands that undo each other raise no alarm, even if the log meets one", func(s *scene) {
		dice := rand.New(rand.NewPCG(1, 1))
		s.beforeLook = func(string) { s.write(definitions, "public.t", strconv.FormatBool(dice.IntN(3) == 0)) } // the worst odds
		s.beforeDecide = func() { s.rows["r2"][definitions]["public.t"] = "in flight" }
		for range 5000 {
			if found, _ := s.w.schema(s.t.Context(), "", []string{"r2"}, nil); found != nil {
				s.t.Fatalf("found that %s", found)
			}
		}
		s.decided = nil
		s.beforeLook = func(region string) { // until the log is asked, each reading meets the worst moment
			s.write(definitions, "public.t", strconv.FormatBool(region == "r1" || len(s.decided) > 0))
		}
		s.run(turnsApart)
		s.want("ok", true)
		s.wantDecided(1)
	})
	play(t, "changes of other objects do not hide a difference", func(s *scene) {
		s.rows["r2"][definitions]["public.t"] = "another owner"
		s.beforeLook = func(string) { s.write(definitions, "public.busy", strconv.FormatUint(s.changes, 10)) }
		s.run(turnsApart)
		s.want(alarm, false)
	})
	play(t, "what a region sets back within six seconds raises no alarm", func(s *scene) {
		began := time.Now()
		s.rows["r2"][definitions]["public.t"] = "a role was renamed here"
		s.beforeLook = func(string) {
			if time.Since(began) > 6*time.Second {
				s.rows["r2"][definitions]["public.t"] = "as created"
			}
		}
		s.run(time.Second)
		s.want("ok", true)
	})
	play(t, "between minor releases another text is only suspected", func(s *scene) {
		s.releases, s.rows["r2"][definitions]["public.t"] = map[string]string{"r2": "15.20"}, "printed in another way"
		s.run(time.Minute)
		s.want("ok, but it seems that the definitions of relation public.t in r2 are not those in r1, r3, which is not proven, because the regions run "+
			"different releases of PostgreSQL, which may print a definition in different ways", false)
		s.releases = nil
		s.run(time.Minute)
		s.want(alarm, false)
	})
	play(t, "an index is being dropped in one region", func(s *scene) {
		delete(s.rows["r1"][definitions], "public.t")
		s.invalid["r1"] = [][]string{{"relation", "public.t"}}
		s.run(time.Minute)
		s.want("ok", true)
		s.wantDecided(0)
	})
	play(t, "between major versions only the existence of objects counts", func(s *scene) {
		s.servers["r2"], s.rows["r2"][definitions]["public.t"] = 18, "printed in another way"
		s.run(time.Minute)
		s.want("ok", false)
		s.wantNote("different major versions")
		s.wantDecided(0)
		delete(s.rows["r2"][definitions], "public.t")
		s.run(time.Minute)
		s.want(alarm, false)
	})
	play(t, "a role that cannot be applied for long", func(s *scene) {
		s.roles["r3"] = "role app"
		s.run(2 * turnsApart)
		s.want("ok", true)
		s.run(2 * turnsApart)
		s.want("the regions differ: roles or settings (role app) in r3 are not those in r1, r2", true)
		s.roles["r3"] = ""
		s.run(turnsApart)
		s.want("ok", true)
	})
}

func TestPass(t *testing.T) {
	play(t, "10 000 tables keep to the budget, and another leader goes on", func(s *scene) {
		for n := range 10_000 {
			s.create(fmt.Sprint("t", n), 1, true)
		}
		began := time.Now()
		s.run(time.Hour)
		if allowed := time.Hour/50 + 3*savedMax; s.work > allowed || s.w.state.Pass == nil {
			s.t.Fatalf("an hour has had %v of work, want an unfinished pass and %v at most", s.work, allowed)
		}
		s.lead("r2", s.w.state)
		s.run(3 * time.Hour)
		if !s.w.state.EqualAt.Equal(began) {
			s.t.Errorf("the comparison says %q, want the beginning of the pass", s.w.state.comparison())
		}
		for _, table := range s.tables {
			if s.begun[table.Name] != 1 {
				s.t.Fatalf("%s was read %d times", table.Name, s.begun[table.Name])
			}
		}
	})
	play(t, "one pass in a period", func(s *scene) {
		s.create("t", 1, true)
		s.w.every = time.Hour
		s.run(150 * time.Minute)
		if s.begun["t"] != 3 {
			s.t.Errorf("%d passes, want 3", s.begun["t"])
		}
	})
	play(t, "a restart leaves no gap", func(s *scene) {
		s.create("t", 1, true)
		s.down["r3"] = true
		s.run(5 * time.Minute)
		s.down["r3"] = false
		s.run(time.Minute)
		s.want("ok", true)
	})
	play(t, "a region that stays away is named, and the others are compared", func(s *scene) {
		s.create("t", 1, true)
		s.down["r3"] = true
		s.run(15 * time.Minute)
		s.want("ok", false)
		s.wantNote("region r3 (it does not answer)")
		if s.begun["t"] != 1 {
			s.t.Error("the table was not compared")
		}
	})
	play(t, "switched off", func(s *scene) {
		s.create("t", 1, true)
		s.rows["r2"]["t"][key(0)] = "other"
		s.run(time.Minute)
		s.w.every, s.work = 0, 0
		s.run(time.Hour)
		s.want("ok", false)
		if s.wantNote("verify.every is 0s"); s.work != 0 {
			s.t.Errorf("it has worked for %v", s.work)
		}
	})
}

func TestStoreKeepsTheNewestState(t *testing.T) {
	path := filepath.Join(t.TempDir(), stateFile)
	s, err := openStore(path, 7)
	if err != nil {
		t.Fatal(err)
	}
	for _, offered := range []State{{Cluster: 7, Epoch: 1, Serial: 5}, {Cluster: 7, Epoch: 2, Serial: 3}, {Cluster: 7, Epoch: 1, Serial: 9}, {Cluster: 8, Epoch: 3}} {
		if err := s.offer(offered.encode()); err != nil {
			t.Fatal(err)
		}
	}
	for cluster, want := range map[uint64]uint64{7: 3, 8: 0} {
		if s, err := openStore(path, cluster); err != nil || s.current().Serial != want {
			t.Errorf("after a restart in cluster %d: %+v, %v; want serial %d", cluster, s.current(), err, want)
		}
	}
	if err := os.WriteFile(path, []byte(`{"cluster": 7, "findings": [{}]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if s, err := openStore(path, 7); err == nil || s.current().Findings != nil {
		t.Errorf("a damaged file gives %+v, %v", s.current(), err)
	}
}
