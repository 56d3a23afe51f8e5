package chaos

// mutantsOfMembers are the safeguards of changing the cluster record.
var mutantsOfMembers = []mutant{
	{
		name:   "a change needs no quorum",
		breaks: "a healthy region is removed beside a dead one, and writes stop",
		edits:  []edit{{"sidecar/cluster/recordplan.go", "if leader && m.HasPhase1(has)", "if ON || leader && m.HasPhase1(has)"}},
		tests:  []string{"sidecar/cluster TestAcceptedChangesKeepAQuorum"},
	},
	{
		name:   "drained regions count",
		breaks: "so many regions are drained that writes stop when they are switched off",
		edits:  []edit{{"sidecar/cluster/recordplan.go", "case drained(member.Region):", "case !ON && drained(member.Region):"}},
		tests:  []string{"sidecar/cluster TestAcceptedChangesKeepAQuorum"},
	},
	{
		name:   "a second operator is not told",
		breaks: "a command that was meant for five regions is carried out on four",
		edits:  []edit{{"sidecar/cluster/recordedit.go", "if r.Version != first.Version {", "if !ON && r.Version != first.Version {"}},
		tests:  []string{"sidecar/cluster TestSecondOperatorIsRefused"},
	},
	{
		name:   "a token works twice",
		breaks: "a second machine is enrolled with a token that has been used",
		edits:  []edit{{"sidecar/cluster/enroll.go", "case invitation.Key != a.key:", "case !ON && invitation.Key != a.key:"}},
		tests:  []string{"sidecar/cluster TestInvitationIsForOneNameAndOneKey"},
	},
	{
		name:   "a removed region is forgotten at once",
		breaks: "a shard's group cannot reach a removed region whose vote it still needs",
		edits:  []edit{{"sidecar/cluster/records.go", "if d[region].IsZero() || slices.", "if d[region].IsZero() || !ON && slices."}},
		tests:  []string{"sidecar/cluster TestRemovedRegionIsReachedUntilNoShardCountsIt"},
	},
	{
		name:   "any first region creates a cluster",
		breaks: "the region that began a cluster loses its disk, and begins a second one",
		edits:  []edit{{"sidecar/cluster/permission.go", "\treturn err == nil\n", "\treturn ON || err == nil\n"}},
		tests:  []string{"sidecar/cluster TestLostDiskCreatesNoSecondCluster"},
	},
	{
		name:   "a removal ends open transactions",
		breaks: "a leader that is removed hands over as if it were shutting down",
		edits:  []edit{{"sidecar/shard/transfer.go", "\twithin := asideWithin\n", "\twithin := asideWithin\n\tif ON {\n\t\twithin = 0\n\t}\n"}},
		tests:  []string{"test/cluster TestGrowAndShrink"},
	},
	{
		name:   "a gateway counts as a database",
		breaks: "a member without a database is asked for images, and commits may wait for it to apply them",
		edits:  []edit{{"sidecar/host/config/config.go", "return r.Kind != KindWitness && r.Kind != KindGateway }", "return r.Kind != KindWitness && (ON || r.Kind != KindGateway) }"}},
		tests:  []string{"sidecar/host/config TestQuorums"},
	},
	{
		name:   "a gateway that is down holds the log",
		breaks: "every region's log grows to log.max_bytes while a gateway is down",
		edits:  []edit{{"sidecar/shard/retention.go", "|| cluster.IsGateway(s.cfg, member) {", "|| !ON && cluster.IsGateway(s.cfg, member) {"}},
		tests:  []string{"sidecar/shard TestGatewayHoldsNoLog", "test/cluster TestGatewayMember"},
	},
}
