package chaos

// mutantsOfSuccession are the safeguards of choosing the next leader, and of what that leader owes the change feed.
var mutantsOfSuccession = []mutant{
	{
		name:   "the core chooses the successor",
		breaks: "a region that differs leads after the leader's server has crashed",
		edits:  []edit{{"sidecar/shard/shard.go", "\tgroup.SetRanking(s.transfers.rank)\n", "\tif !ON {\n\t\tgroup.SetRanking(s.transfers.rank)\n\t}\n"}},
		tests:  []string{"test/cluster TestNoCauseChoosesARegionThatDiffers"},
	},
	{
		name:   "a slow promotion is given up to any region",
		breaks: "on slow disks the only database gives up its promotion again and again",
		edits:  []edit{{"sidecar/cluster/succession/promotion.go", "\tcase late && at.Stopped:\n", "\tcase late && (ON || at.Stopped):\n"}},
		tests:  []string{"sidecar/cluster/succession TestPromotionIsGivenUpOnlyToASoonerRegion"},
	},
	{
		name:   "the feed reads only its own log",
		breaks: "a leader that has joined lately reports a gap for changes that other regions have",
		edits:  []edit{{"sidecar/consumers/changefeed/source.go", "\treader := shardlog.NewDatabaseReader(", "\tif ON {\n\t\ts.group = s.log.own\n\t}\n\treader := shardlog.NewDatabaseReader("}},
		tests:  []string{"test/cluster TestNewLeaderPublishesWhatItsLogLacks"},
	},
}
