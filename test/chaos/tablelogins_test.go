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
		edits:  []edit{{"sidecar/postgres/admission/inforce/copy.go", "\tcase p.Fault != nil:\n", "\tcase !ON && p.Fault != nil:\n"}},
		tests:  []string{"sidecar/gateway TestOwnLineDecides/what_the_server_has_not_loaded_does_not_count"},
	},
	{
		name:   "a revoked certificate counts",
		breaks: "the holder of a revoked client certificate logs in",
		edits:  []edit{{"sidecar/postgres/clientcert/revocation.go", "\t\tif l.revoked[c.", "\t\tif !ON && l.revoked[c."}},
		tests:  []string{"sidecar/gateway TestOwnLineDecides/certificates"},
	},
	{
		name:   "a hidden reload raises no doubt",
		breaks: "the gateway keeps older rules than the server has, and HEALTH says ok",
		edits:  []edit{{"sidecar/postgres/admission/inforce/copy.go", "\t\treturn unknown\n", "\t\tif ON {\n\t\t\treturn kept\n\t\t}\n\t\treturn unknown\n"}},
		tests:  []string{"sidecar/postgres/admission/inforce TestChangesAroundAReload"},
	},
	{
		name:   "every edit counts as a touch",
		breaks: "the gateway follows an edit of pg_hba.conf that the server has not loaded",
		edits:  []edit{{"replication/loadedfiles/loadedfiles.go", "|| v.Digest != f.Digest {", "|| !ON && v.Digest != f.Digest {"}},
		tests:  []string{"sidecar/postgres/admission/inforce TestChangesAroundAReload"},
	},
	{
		name:   "in doubt only the former rules count",
		breaks: "the gateway admits a client whom the reloaded pg_hba.conf refuses",
		edits:  []edit{{"sidecar/postgres/admission/decide.go", "\t\tall = append(all, &hba.Rules{", "\t\tif ON {\n\t\t\tbreak\n\t\t}\n\t\tall = append(all, &hba.Rules{"}},
		tests:  []string{"sidecar/postgres/admission/inforce TestChangesAroundAReload"},
	},
	{
		name:   "a link is as old as its file",
		breaks: "the gateway follows an earlier pg_hba.conf to which a link was pointed without a reload",
		edits:  []edit{{"sidecar/postgres/admission/serverfiles/stamp.go", "if at.After(changed) &&", "if !ON && at.After(changed) &&"}},
		tests:  []string{"sidecar/postgres/admission/inforce TestChangesAroundAReload"},
	},
	{
		name:   "a reload of TLS never fails",
		breaks: "the gateway admits the clients of a CA that the server has not loaded",
		edits:  []edit{{"sidecar/postgres/admission/inforce/tls.go", "is != taken ||", "ON || is != taken ||"}},
		tests:  []string{"sidecar/gateway TestOwnLineDecides/certificates"},
	},
	{
		name:   "name constraints are passed over",
		breaks: "a partner's CA issues a certificate for a role of the company",
		edits:  []edit{{"sidecar/postgres/clientcert/constraints.go", "if len(cs.Permitted)+len(cs.Excluded) == 0 {", "if ON || len(cs.Permitted)+len(cs.Excluded) == 0 {"}},
		tests:  []string{"test/logins TestChains"},
	},
	{
		name:   "every list covers every certificate",
		breaks: "a list for other certificates stands in for the one with the revocation",
		edits:  []edit{{"sidecar/postgres/clientcert/revocation.go", "\t\tcase !covers:\n", "\t\tcase !ON && !covers:\n"}},
		tests:  []string{"test/logins TestChains"},
	},
	{
		name:   "a refusal of a password concerns later sessions",
		breaks: "an outage of the directory ends sessions at a later transfer",
		edits:  []edit{{"sidecar/gateway/localserver/passwords.go", "&& proof.AcceptedAt.Before(at) {", "&& (ON || proof.AcceptedAt.Before(at)) {"}},
		tests:  []string{"sidecar/gateway/localserver TestARefusalConcernsOnlyEarlierSessions"},
	},
}
