package placement

import (
	"fmt"
	"strings"
	"testing"
)

func TestPlansOfCommands(t *testing.T) {
	all := Definitions{{"eu", []string{"billing", "eu"}, "r2"}, {"us", []string{"us"}, "r3"}, {"old", nil, "r1"}}
	before := fmt.Sprint(all)
	plan := func(changes Definitions, err error) string {
		if err != nil {
			return err.Error()
		}
		return fmt.Sprint(changes)
	}
	move := func(to string, schemas ...string) string { return plan(all.Move(schemas, to)) }
	for _, tc := range []struct{ name, got, want string }{
		{"another leader", plan(all.Set("eu", "r3")), "[{eu [billing eu] r3}]"},
		{"the same leader", plan(all.Set("eu", "r2")), "[]"},
		{"a dropped shard", plan(all.Set("old", "r2")), `no shard "old"`},
		{"between shards", move("us", "billing"), "[{eu [eu] r2} {us [billing us] r3}]"},
		{"to main", move("", "billing"), "[{eu [eu] r2}]"},
		{"from main", move("us", "crm"), "[{us [crm us] r3}]"},
		{"where it is", move("eu", "billing"), "[]"},
		{"from main to main", move("", "crm"), "[]"},
		{"the last schema", move("eu", "us"), "schema us is the only one"},
		{"to a dropped shard", move("old", "billing"), `no shard "old"`},
		{"several, from main and from a shard", move("us", "crm", "billing", "us", "crm"), "[{eu [eu] r2} {us [billing crm us] r3}]"},
		{"all schemas of a shard", move("us", "eu", "billing"), "shard eu would have no schema left"},
		{"drop", plan(all.Drop("us")), "[{us [] r3}]"},
	} {
		if !strings.HasPrefix(tc.got, tc.want) {
			t.Errorf("%s: got %s, want %s", tc.name, tc.got, tc.want)
		}
	}
	if after := fmt.Sprint(all); after != before {
		t.Errorf("planning changed the definitions to %s", after)
	}
}
