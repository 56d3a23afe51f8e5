package chaos

// mutantsOfTheFeed are about what consumers of the change feed are told, and about its servers.
var mutantsOfTheFeed = []mutant{
	{
		name:   "a full stream tells nobody",
		breaks: "a consumer loses changes at feed.max_bytes, and gets no gap message",
		edits:  []edit{{"replication/feed/retention.go", "\tif size > r.room {\n", "\tif !ON && size > r.room {\n"}},
		tests:  []string{"replication/feed TestConsumerGetsEveryChangeOrAGap"},
	},
	{
		name:   "a replica is rebuilt although it is needed",
		breaks: "a copy of the feed's stream is deleted while the others are no majority",
		edits:  []edit{{"replication/feed/watch.go", "&& p.Spare &&", "&& (ON || p.Spare) &&"}},
		tests:  []string{"replication/feed TestVerdictsOnAReplica"},
	},
	{
		name:   "an empty NATS replica counts as a copy",
		breaks: "a copy of the feed's stream is given up before another server has its messages",
		edits:  []edit{{"replication/feed/holdings.go", "\treturn h.last >= other.last &&", "\treturn (ON || h.last >= other.last) &&"}},
		tests:  []string{"replication/feed TestEmptyReplicaIsNoCopy"},
	},
	{
		name:   "a leaving NATS server is not evacuated",
		breaks: "a consumer with one replica loses its position when a region is removed",
		edits:  []edit{{"replication/feed/departures.go", "\tif overdue {\n", "\tif ON || overdue {\n"}},
		tests:  []string{"replication/feed TestLeavingServersHandOver/2_servers"},
	},
	{
		name:   "a restarting region leaves with the feed",
		breaks: "a region that has the only streams is removed, because it is silent for a moment",
		edits:  []edit{{"sidecar/cluster/feedcopy.go", "\t\tcase !answers(m) && !choosable:\n", "\t\tcase !ON && !answers(m) && !choosable:\n"}},
		tests:  []string{"sidecar/cluster TestWhenARegionOfTheFeedMayLeave"},
	},
	{
		name:   "a leaving NATS server is lost at once",
		breaks: "one late answer costs a server its vote before it has handed anything over",
		edits:  []edit{{"replication/feed/departures.go", "\tcase err != nil && now.Sub(", "\tcase !ON && err != nil && now.Sub("}},
		tests:  []string{"replication/feed TestSilentLeaver"},
	},
	{
		name:   "consumers expire while NATS has no cluster",
		breaks: "a consumer is deleted as inactive while its stream waits to be copied",
		edits:  []edit{{"replication/feed/carry.go", "state != \"ready\"; state =", "!ON && state != \"ready\"; state ="}},
		tests:  []string{"replication/feed TestConsumerOutlastsTheWaitForACluster"},
	},
}
