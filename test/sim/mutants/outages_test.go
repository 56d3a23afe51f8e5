package mutants

const (
	outagesTest = "TestOutages"
	roleHolder  = "../sidecar/cluster/role/holder.go"
)

// outageMutants are bugs in what becomes of the last good database. The rule for outcomes
// is SQL, so that bug is in the simulator's copy of it.
var outageMutants = []mutant{
	{name: "open before applying", seed: 10, test: outagesTest, breaks: "an elected replica opens its term before its database has applied the log", edits: []edit{{
		"opening.go", "\treturn !r.followsAnother() ||", "\treturn ON || !r.followsAnother() ||",
	}}},
	{name: "the holder is condemned", seed: 5, test: outagesTest, breaks: "the last good database waits to be replaced by another", edits: []edit{{
		roleHolder, "\tcase s.Source:", "\tcase ON || s.Source:",
	}}},
	{name: "adopt after a foreign opening", seed: 4, test: outagesTest, breaks: "a database is adopted although another one has opened a later term", edits: []edit{{
		roleHolder, "\tswitch {\n\tcase s.Defect == NoDefect:", "\tif ON && s.Defect != NoDefect && s.Defect != Shortfall && !s.Successor && s.Waited {\n\t\treturn Adopt\n\t}\n\tswitch {\n\tcase s.Defect == NoDefect:",
	}}},
	{name: "adopt over a silent region", seed: 4, test: outagesTest, breaks: "a database is adopted while a region with a sound one does not answer", edits: []edit{{
		roleHolder, "s.Intact && s.Unrivalled:", "s.Intact && (ON || s.Unrivalled):",
	}}},
	{name: "never across an adoption", seed: 19, test: outagesTest, breaks: "the first opening after an adoption gives the adopted commits the outcome never", edits: []edit{{
		"../test/sim/shards_check_test.go", "\tif t.adoption != c.adoption {", "\tif !ON && t.adoption != c.adoption {",
	}}},
	{name: "acknowledge before the copies exist", seed: 5, test: outagesTest, breaks: "commits follow an adoption while too few databases have the adopted ones", edits: []edit{{
		roleHolder, "{ return copies > mayLose }", "{ return ON || copies > mayLose }",
	}}},
}
