package routing

import (
	"maps"
	"slices"
	"testing"
)

// fewShards are shards beside main, each with one schema.
type fewShards struct {
	Shards  // what no test calls
	schemas map[string]string
}

func (n fewShards) Names() ([]string, <-chan struct{}) {
	return slices.AppendSeq([]string{MainShard}, maps.Keys(n.schemas)), nil
}

func (fewShards) Joining(string) []string         { return nil }
func (n fewShards) Schemas(shard string) []string { return []string{n.schemas[shard]} }

// A start-up packet leads to the shard that it names, or that has a schema of its search_path.
func TestSeek(t *testing.T) {
	l := NewLeaders("r1")
	schemas := map[string]string{}
	l.Join(fewShards{schemas: schemas})
	if shard, named := l.Seek(map[string]string{ShardSetting: "eu"}); shard != MainShard || named.Shard != "eu" {
		t.Errorf("before there is a shard: %s, %+v", shard, named)
	}
	schemas["eu"] = "europe"
	for _, is := range []struct {
		parameters map[string]string
		shard      string
		named      string
	}{
		{map[string]string{}, MainShard, ""},
		{map[string]string{ShardSetting: "eu"}, "eu", "eu"},
		{map[string]string{ShardSetting: MainShard, "search_path": "europe"}, MainShard, MainShard},
		{map[string]string{"options": "-c quorate.shard=eu"}, "eu", "eu"},
		{map[string]string{"options": "-c quorate.shard=eu", ShardSetting: MainShard}, MainShard, MainShard},
		{map[string]string{ShardSetting: "asia"}, MainShard, "asia"},
		{map[string]string{"search_path": "europe"}, "eu", ""},
		{map[string]string{"options": `-csearch_path="$user",\ "europe",public`}, "eu", ""},
		{map[string]string{"search_path": "eu, public"}, MainShard, ""}, // the name of the shard, not of its schema
	} {
		if shard, named := l.Seek(is.parameters); shard != is.shard || named.Shard != is.named {
			t.Errorf("%v: %s, %+v", is.parameters, shard, named)
		}
	}
}
