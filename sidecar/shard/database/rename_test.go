package database

import (
	"slices"
	"testing"

	"quorate/replication/catalog"
	"quorate/replication/entry"
)

func TestRenamingsFindTheirNamesFree(t *testing.T) {
	for name, want := range map[string][]string{
		"a chain":               {"b", "c", "d", "e"},
		"a ring":                {"b", "c", "d", "a"},
		"two exchanges":         {"b", "a", "d", "c"},
		"a chain beside a ring": {"b", "x", "d", "c"},
	} {
		names := []string{"a", "b", "c", "d"}
		var all []renaming
		for i := range names {
			all = append(all, renaming{catalog.Database{ID: entry.Database(i), Name: names[i]}, want[i]})
		}
		for _, step := range renamingSteps(all) {
			if slices.Contains(names, step.Name) {
				t.Errorf("%s: the name %s is taken in %v", name, step.Name, names)
			}
			names[step.ID] = step.Name
		}
		if !slices.Equal(names, want) {
			t.Errorf("%s: got %v, want %v", name, names, want)
		}
	}
}
