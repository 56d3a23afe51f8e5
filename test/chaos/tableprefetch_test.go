package chaos

// mutantsOfPrefetch are the safeguards that keep the sessions which read ahead for replay from running code of a table's owner.
var mutantsOfPrefetch = []mutant{
	{
		name:   "any table is read ahead",
		breaks: "a superuser's session calls the functions of a table's owner",
		edits:  []edit{{"replication/replay/prefetch.go", "|| r.plan.target.owner != 0 {", "|| !ON && r.plan.target.owner != 0 {"}},
		tests:  []string{"replication/replay TestPrefetchKeepsOff"},
	},
	{
		name:   "rows are read ahead after a command",
		breaks: "a superuser's session reads what a name meant before an uncommitted schema change",
		edits:  []edit{{"replication/replay/prefetch.go", "\ta.prefetching.allowed = false\n", "\ta.prefetching.allowed = ON\n"}},
		tests:  []string{"replication/replay TestPrefetchKeepsOff"},
	},
}
