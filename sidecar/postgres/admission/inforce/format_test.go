package inforce

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"testing"
)

// The examples never change. One was written by release 0.9, and the other has the fields that were added since.
func TestStoredCopiesOpenWhole(t *testing.T) {
	examples, _ := filepath.Glob("testdata/pg_hba-*.json") // The pattern is valid.
	if len(examples) == 0 {
		t.Fatal("there is no example")
	}
	for _, path := range examples {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		c, settings, compared, err := decode(text)
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		const line, mapping = "hostssl app billing 10.9.0.0/24 cert map=people", "people billing.example billing"
		if lines := c.lines.known; lines[len(lines)-1].String() != line || c.mappings.known[0].String() != mapping || len(c.authority.known.Names()) != 1 || !c.lines.inDoubt {
			t.Errorf("%s has %+v", path, c)
		}
		again, err := encode(c, settings, compared)
		var want, got any
		if err != nil || json.Unmarshal(text, &want) != nil || json.Unmarshal(again, &got) != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s is written again as %s: %v", path, again, err)
		}
	}
}
