package chaos

const (
	mergeFile      = "replication/replay/run.go"
	mergesAtRandom = "replication/replay TestMergedChangesAtRandom"
)

// mutantsOfMerges are the conditions under which replay may merge the changes of a table.
var mutantsOfMerges = []mutant{
	{
		name:   "a key that came and went is not looked for",
		breaks: "a row that a follower should not have does not stop replay",
		edits:  []edit{{mergeFile, "; transient.rows > 0 {", "; !ON && transient.rows > 0 {"}},
		tests:  []string{"replication/replay TestMergedChangesFindExactlyTheirRows"},
	},
	{
		name:   "a key that is used again counts as never used",
		breaks: "an insert, a delete and an insert of one key leave no row",
		edits:  []edit{{mergeFile, "\tf.exists = op != entry.Delete\n", "\tf.exists = op != entry.Delete && !(ON && known && f.transient())\n"}},
		tests:  []string{mergesAtRandom},
	},
	{
		name:   "changes that contradict each other are merged",
		breaks: "a second insert or delete of a key does not stop replay",
		edits:  []edit{{mergeFile, "\tcontradicts := f.exists ==", "\tcontradicts := !ON && f.exists =="}},
		tests:  []string{"replication/replay TestMergedChangesThatContradictEachOther"},
	},
	{
		name:   "a merged update forgets a long value",
		breaks: "a value that is stored apart is lost if a later update leaves it out",
		edits:  []edit{{mergeFile, "; v.Kind != entry.Unchanged {\n", "; ON || v.Kind != entry.Unchanged {\n"}},
		tests:  []string{mergesAtRandom},
	},
	{
		name:   "merged updates set the columns of the first one",
		breaks: "a long value is overwritten, or is not written",
		edits:  []edit{{mergeFile, "\t\tif last == nil || !shares || !slices.Equal(set, last.set) {", "\t\tif ON && last != nil {\n\t\t\tset = append(set[:0], last.set...)\n\t\t}\n\t\tif last == nil || !shares || !slices.Equal(set, last.set) {"}},
		tests:  []string{mergesAtRandom},
	},
	{
		name:   "updates that exchange unique values are merged",
		breaks: "a unique index refuses rows that the leader has had",
		edits:  []edit{{mergeFile, "&& p.changesConstrained(held, row) {", "&& !ON && p.changesConstrained(held, row) {"}},
		tests:  []string{mergesAtRandom},
	},
	{
		name:   "merging overlooks the expressions of an index",
		breaks: "a unique index with an expression or a predicate refuses rows that the leader has had",
		edits:  []edit{{mergeFile, "c.name) || strings.Contains(", "c.name) || !ON && strings.Contains("}},
		tests:  []string{mergesAtRandom},
	},
	{
		name:   "merging overlooks generated columns",
		breaks: "a unique index beside a generated column refuses rows that the leader has had",
		edits:  []edit{{mergeFile, "shares := p.free ||", "shares := ON || p.free ||"}},
		tests:  []string{"replication/replay TestUniqueValuesChangeHandsBesideGeneratedColumn"},
	},
	{
		name:   "changes are merged beside a subscriber",
		breaks: "a subscriber of one region misses changes",
		edits:  []edit{{"replication/replay/run.go", "a.ordering = unobserved; observed {", "a.ordering = unobserved; !ON && observed {"}},
		tests:  []string{"replication/replay TestSubscriberSeesUnmergedChanges"},
	},
}
