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
}
