package chaos

// mutantsOfLogins let the gateway admit a client whom the server refuses.
var mutantsOfLogins = []mutant{
	{
		name:   "every client is in every network",
		breaks: "a role that is limited to one network logs in from another",
		edits:  []edit{{"sidecar/postgres/hba/match.go", "\t\tif (own[i]^network[i])&mask[i] != 0 {\n", "\t\tif !ON && (own[i]^network[i])&mask[i] != 0 {\n"}},
		tests:  []string{"sidecar/gateway TestOwnLineDecides/both_ports,_and_reused_sessions"},
	},
	{
		name:   "a file with an error counts",
		breaks: "the gateway follows a pg_hba.conf that the server has not loaded",
		edits:  []edit{{"sidecar/postgres/admission/copy.go", "if v.why(loadedAt) == nil {", "if ON || v.why(loadedAt) == nil {"}},
		tests:  []string{"sidecar/gateway TestOwnLineDecides/what_the_server_has_not_loaded_does_not_count"},
	},
	{
		name:   "a revoked certificate counts",
		breaks: "the holder of a revoked client certificate logs in",
		edits:  []edit{{"sidecar/postgres/admission/certificate.go", "\t\t\tif revoked.SerialNumber.Cmp(", "\t\t\tif !ON && revoked.SerialNumber.Cmp("}},
		tests:  []string{"sidecar/gateway TestOwnLineDecides/certificates"},
	},
	{
		name:   "a hidden reload raises no doubt",
		breaks: "the gateway keeps older rules than the server has, and HEALTH says ok",
		edits:  []edit{{"sidecar/postgres/admission/copy.go", "|| reloaded && v.changed", "|| !ON && reloaded && v.changed"}},
		tests:  []string{"sidecar/postgres/admission TestChangesAroundAReload"},
	},
	{
		name:   "every edit counts as a touch",
		breaks: "the gateway follows an edit of pg_hba.conf that the server has not loaded",
		edits:  []edit{{"sidecar/postgres/admission/copy.go", "&& p.agrees(r, &earlier.Rules) &&", "&& (ON || p.agrees(r, &earlier.Rules)) &&"}},
		tests:  []string{"sidecar/postgres/admission TestChangesAroundAReload"},
	},
}
