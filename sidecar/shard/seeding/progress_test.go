package seeding

import (
	"testing"
	"testing/synctest"
	"time"

	"quorate/snapshot"
)

func TestSeedProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &Progress{}
		is := func(want string) {
			t.Helper()
			if got := p.String(); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		is("")
		end := p.begin("r2")
		is("loading an image from region r2")
		p.note(snapshot.Progress{Phase: "schema"})
		time.Sleep(time.Minute) // has no part in the rate
		p.note(snapshot.Progress{Phase: "data"})
		is("loading an image from region r2: 0 % of the data, 0.0 MiB, 0 rows")
		time.Sleep(10 * time.Second)
		now := snapshot.Progress{Phase: "data", Parts: 4, PartsDone: 1, Rows: 1000, BytesRaw: 20 << 20, BytesEstim: 100 << 20, BytesDone: 25 << 20}
		p.note(now)
		is("loading an image from region r2: 25 % of the data, 20.0 MiB, 1000 rows, 2.0 MiB/s, about 30s left, then indexes")
		now.Phase = "indexes"
		p.note(now)
		is("loading an image from region r2: 20.0 MiB, 1000 rows loaded, building indexes and constraints")
		now.Rows = 1
		p.note(now)
		is("loading an image from region r2: 20.0 MiB, 1 row loaded, building indexes and constraints")
		if f := p.figures(time.Now()); f.share != 1 || f.left != 0 {
			t.Errorf("after the data: %+v", f)
		}
		end()
		is("")
		if p.setProblem("no pg_dump"); p.Problem() != "no pg_dump" {
			t.Errorf("the problem is %q", p.Problem())
		}
	})
	var none *Progress
	none.begin("r2")()
	none.setProblem("no pg_dump")
	if none.String() != "" || none.Problem() != "" {
		t.Error("a region that loads none says", none)
	}
}
