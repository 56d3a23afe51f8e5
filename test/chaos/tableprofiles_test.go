package chaos

// mutantsOfProfiles are about servers that differ.
var mutantsOfProfiles = []mutant{
	{
		name:   "stale indexes count as sound",
		breaks: "a region is elected although its indexes rest on a changed collation",
		edits:  []edit{{"sidecar/checks/profile/collations.go", "\t\tif p.Fatal {\n", "\t\tif !ON && p.Fatal {\n"}},
		tests:  []string{"sidecar/checks/profile TestTwoServers"},
	},
	{
		name:   "each change of the password begins a round",
		breaks: "regions that were given one password in turn are said to differ",
		edits:  []edit{{"sidecar/checks/profile/password.go", "\tcase late:\n", "\tcase !ON && late:\n"}},
		tests:  []string{"sidecar/checks/profile TestRotationsOfThePassword"},
	},
}
