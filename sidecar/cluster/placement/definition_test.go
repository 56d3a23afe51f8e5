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
	for _, tc := range []struct{ name, got, want string }{
		{"another leader", plan(all.Set("eu", "r3")), "[{eu [billing eu] r3}]"},
		{"the same leader", plan(all.Set("eu", "r2")), "[]"},
		{"a dropped shard", plan(all.Set("old", "r2")), `no shard "old"`},
		{"between shards", plan(all.Move("billing", "us")), "[{eu [eu] r2} {us [billing us] r3}]"},
		{"to main", plan(all.Move("billing", "")), "[{eu [eu] r2}]"},
		{"from main", plan(all.Move("crm", "us")), "[{us [crm us] r3}]"},
		{"where it is", plan(all.Move("billing", "eu")), "[]"},
		{"from main to main", plan(all.Move("crm", "")), "[]"},
		{"the last schema", plan(all.Move("us", "eu")), "schema us is the only one"},
		{"to a dropped shard", plan(all.Move("billing", "old")), `no shard "old"`},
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
