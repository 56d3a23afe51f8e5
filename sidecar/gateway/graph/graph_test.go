package graph

import (
	"hash/fnv"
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

// A borrower of release 0.10 hashes the rows of the kinds that it knows, in the order in which they arrive.
func TestDigestIsTheBorrowers(t *testing.T) {
	g := new(Graph).with(map[string][]row{
		"1": {{"stands", "r1", "t", "public", "r"}, {"is", "r1", "", "", "unlogged"}},
		"2": {{"child", "r1", "", "", "r2"}},
	})
	want := fnv.New64a()
	for _, field := range []string{"stands", "r1", "t", "public", "r", "child", "r1", "", "", "r2"} {
		want.Write([]byte(field + "\x00"))
	}
	if got, borrowed := g.Digest(), Of(g.Fields(), g.Digest()).Digest(); got != want.Sum64() || borrowed != got {
		t.Errorf("the digest is %x, and %x in a borrower, instead of %x", got, borrowed, want.Sum64())
	}
}
