package chaos

// mutantsOfPlans are the safeguards that keep the planner's statistics from slowing replay.
var mutantsOfPlans = []mutant{
	{
		name:   "the planner orders replay's join",
		breaks: "a table that the planner takes for one row is compared with every key of a run",
		edits:  []edit{{"replication/replay/lookup.go", "{ return l.conditions(values, true) }", "{ return l.conditions(values, !ON) }"}},
		tests:  []string{"replication/replay TestStatisticsDecideNothing"},
	},
	{
		name:   "the planner chooses replay's index",
		breaks: "rows are found by reading another index than that of their key",
		edits:  []edit{{"replication/replay/lookup.go", "other != x && l.hasOrder() {", "other != x && l.hasOrder() && !ON {"}},
		tests:  []string{"replication/replay TestStatisticsDecideNothing"},
	},
}
