package graph

import (
	"testing"

	"quorate/replication/sqltext"
)

// A type that is dropped and created again between two readings has the same row in another part.
func TestRowThatMovesToAnotherPart(t *testing.T) {
	call := sqltext.Use{Name: sqltext.NameOf("mood"), How: sqltext.Runs}
	mood, other := row{kind: "word", name: "mood"}, row{kind: "word", name: "other"}
	moved := new(Graph).with(map[string][]row{"1": {mood, other}}).with(map[string][]row{"1": {other}, "2": {mood}})
	if !moved.with(map[string][]row{"1": nil}).Reserved(call) {
		t.Error("the type is gone with its former part")
	}
	if moved.with(map[string][]row{"2": nil}).Reserved(call) {
		t.Error("the type outlasts its part")
	}
}
