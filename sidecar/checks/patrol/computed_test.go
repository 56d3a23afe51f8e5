package patrol

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestComputedTables(t *testing.T) {
	public := func(database, table string) []TableName { return []TableName{{database, "public", table}} }
	play(t, "they are compared in the next turn, whatever the budget, and no others are", func(s *scene) {
		s.create("a", 10, true)
		s.create("t", 30000, true)
		s.further = []string{"wiki"}
		s.run(time.Hour)
		s.want("ok", true)
		s.rows["r2"]["a"][key(1)], s.rows["r3"]["t"][key(29000)] = "other", "other"
		s.rows["r2"]["wikit"] = map[string]string{key(1): "only here"}
		s.w.budgets.rows.spend(time.Hour)
		s.w.state.Computed = slices.Concat(public("", "t"), public("wiki", "t"))
		s.run(time.Second)
		s.want("the regions differ: rows of public.t in r3 are not those in r1, r2; the regions differ: rows of public.t (database wiki) in r2 are not those in r1, r3", true)
		if got := s.w.state.differing(); !slices.Equal(got, []string{"r2", "r3"}) || s.w.state.Pass != nil {
			s.t.Errorf("%v differ, and the pass is %+v", got, s.w.state.Pass)
		}
	})
	play(t, "the pass that they interrupt goes on, also with the next leader, and only that one finds everything equal", func(s *scene) {
		s.create("a", 10, true)
		s.create("t", 10, true)
		s.rows["r2"]["a"][key(1)] = "behind the pass"
		began := time.Now().UTC()
		interrupted := &Pass{Began: began, Schema: true, Table: &s.tables[0], Done: 1}
		s.lead("r3", State{Began: began, Pass: &Pass{Began: began.Add(time.Second), Schema: true, Only: public("", "t"), Interrupted: interrupted}})
		s.run(time.Minute)
		if s.want("ok", true); !s.w.state.EqualAt.Equal(began) {
			s.t.Errorf("everything was equal at %v, want %v", s.w.state.EqualAt, began)
		}
	})
	play(t, "one that was renamed is found by a pass of everything", func(s *scene) {
		s.create("t", 10, true)
		s.run(time.Hour)
		s.rows["r2"]["t"][key(1)] = "other"
		s.w.state.Computed = public("", "t_before")
		s.run(time.Minute)
		s.want("the regions differ: rows of public.t in r2 are not those in r1, r3", true)
	})
}

func TestComputedTablesAreBounded(t *testing.T) {
	var list []TableName
	for i := range 2 * computedMax {
		name := TableName{Schema: "public", Table: fmt.Sprint(i)}
		list = withTables(list, []TableName{name, name})
	}
	if len(list) != computedMax+1 || list[computedMax] != (TableName{}) {
		t.Errorf("%d tables wait, and the last is %v; want %d, and one that stands for the others", len(list), list[len(list)-1], computedMax+1)
	}
}
