package chaos

const (
	ordinaryRole = "test/cluster TestOrdinaryRolePassesNoFence"
	ownersCode   = "test/cluster TestOwnersCodeInReplayLoosensNoFence"
)

// mutantsOfRights let a role do more after its login than the operator has allowed.
var mutantsOfRights = []mutant{
	{
		name:    "any role can pose as the sidecar",
		breaks:  "a role that may use a replication origin writes past a follower's fence",
		objects: []edit{{"sidecar", "ELSIF pg_catalog.has_schema_privilege(session_user, 'quorate'::pg_catalog.text, 'CREATE') THEN", "ELSIF true THEN"}},
		tests:   []string{ordinaryRole},
	},
	{
		name:    "a commit fastens no fence",
		breaks:  "any role leaves the fence of any table loose",
		objects: []edit{{"fence", "PERFORM quorate.fasten_triggers(NEW.triggers);", "NULL;"}},
		tests:   []string{ownersCode},
	},
	{
		name:    "a confinement's end fastens no fence",
		breaks:  "an owner's function in replay leaves the fence of any table loose",
		objects: []edit{{"confine", "PERFORM quorate.fasten_triggers(loose);", "NULL;"}},
		tests:   []string{ownersCode},
	},
	{
		name:    "an owner may change a fence's trigger",
		breaks:  "an owner's function in replay drops the fence of its table",
		objects: []edit{{"fence", "    IF FOUND THEN\n        PERFORM quorate.refuse_ours();", "    IF false THEN\n        PERFORM quorate.refuse_ours();"}},
		tests:   []string{ownersCode},
	},
	{
		name:   "security labels stay in the leader",
		breaks: "a masked role sees clear values in the other regions",
		edits:  []edit{{"replication/globals/labels.go", "if p.want.Labels == nil ||", "if ON || p.want.Labels == nil ||"}},
		tests:  []string{"replication/catalog TestGlobalsOfTheServer"},
	},
	{
		name:   "hardening is not compared",
		breaks: "a revocation that only the leader has goes unreported",
		edits:  []edit{{"sidecar/checks/profile/hardening.go", "compareHardening() (problems []health.Problem) {\n", "compareHardening() (problems []health.Problem) {\n\tif ON {\n\t\treturn nil\n\t}\n"}},
		tests:  []string{"sidecar/checks/profile TestHardeningIsCompared"},
	},
	{
		name:    "the superuser's password stays in the leader",
		breaks:  "the other regions go on accepting the old password",
		objects: []edit{{"globals", "quorate.note_topics(NOT last.without_roles)", "quorate.note_topics(false)"}},
		tests:   []string{"replication/catalog TestTopicsFollowChanges"},
	},
	{
		name:   "every state makes the superusers equal",
		breaks: "an upgrade replaces the password of a follower's superuser",
		edits:  []edit{{"replication/catalog/topics.go", "if (topic.Changed || latest[name].Changed) &&", "if (ON || topic.Changed || latest[name].Changed) &&"}},
		tests:  []string{"replication/catalog TestTopicsFollowChanges"},
	},
	{
		name:    "policies keep the built-in function",
		breaks:  "a policy takes a gateway's client for one on the server's machine",
		objects: []edit{{"builtins", "('pg_policy', 'polqual', 'polrelid', 'true')", "('pg_policy', 'polqual', 'polrelid', 'false')"}},
		tests:   []string{"replication/catalog TestClientAddrIsWrapped"},
	},
	{
		name:    "the originals stay in pg_catalog",
		breaks:  "any role writes a large object past the log",
		objects: []edit{{"builtins", "quorate.hide_originals(true)", "quorate.hide_originals(false)"}},
		tests:   []string{"replication/catalog TestBuiltinsAreWrapped"},
	},
	{
		name:   "a copy has the defaults in information_schema",
		breaks: "a seeded region gives back what the leader has revoked",
		edits:  []edit{{"snapshot/informationschema.go", "if p.Kind != informationSchemaKind {", "if ON || p.Kind != informationSchemaKind {"}},
		tests:  []string{"snapshot TestCopyHasPrivilegesInInformationSchema"},
	},
	{
		name:   "a login trigger goes unnoticed",
		breaks: "a client gets a used session, and skips the database's login trigger",
		edits:  []edit{{"sidecar/postgres/pgserver/login.go", "to_jsonb(d)->>'dathasloginevt' = 'true')", "to_jsonb(d)->>'dathasloginevt' = 'true' AND `+fmt.Sprint(!ON)+`)"}},
		tests:  []string{"sidecar/gateway TestNoReuseUnderLoginTrigger"},
		since:  17,
	},
}
