package chaos

// mutantsOfSuccession are the safeguards of choosing the next leader, of keeping it near, of handing over to it, and of what that leader owes the change feed.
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
	{
		name:   "a region that differs campaigns with the drained ones",
		breaks: "a region that differs is elected although a drained one is sound",
		edits:  []edit{{"sidecar/cluster/succession/region.go", "\tcase h&Differs != 0:\n", "\tcase ON && h&Differs != 0:\n\t\treturn paxosgroup.TurnLate\n\tcase h&Differs != 0:\n"}},
		tests:  []string{"sidecar/cluster/succession TestARegionThatDiffersCampaignsAfterAllOthers"},
	},
	{
		name:   "the last turn wins when a quorum returns",
		breaks: "a region that differs is elected with the vote of a sound one that has just restarted",
		edits:  []edit{{"paxosgroup/election.go", "\tcase granted && r.lostTurn:\n", "\tcase granted && r.lostTurn && !ON:\n"}},
		tests:  []string{"paxosgroup TestTheLastTurnWaitsForAReplicaThatComesBack"},
	},
	{
		name:   "a transfer pauses again",
		breaks: "one command holds new transactions more than once",
		edits:  []edit{{"sidecar/postgres/clients/wait.go", "\tif w.Paused || ", "\tif w.Paused && !ON || "}},
		tests:  []string{"sidecar/postgres/clients TestPauseFor"},
	},
	{
		name:   "force ends a COMMIT",
		breaks: "a forced transfer terminates a session whose COMMIT has begun",
		edits:  []edit{{"replication/catalog/yield.go", "cron + \" OR \" + inCommit})", "cron + \" OR \" + strconv.FormatBool(!ON) + \" AND (\" + inCommit + \")\"})"}},
		tests:  []string{"replication/catalog TestForcedYieldAmongOverlappingTransactions"},
	},
	{
		name:   "a released database keeps its walsender",
		breaks: "DROP DATABASE fails because the sidecar's replication slot is still in use",
		edits:  []edit{{"replication/catalog/census.go", "Wait: math.MaxInt64})", "Wait: map[bool]pgsession.Termination{false: {Wait: math.MaxInt64}}[ON].Wait})"}},
		tests:  []string{"replication/catalog TestEndOwnSessionsWaitsForAWalsender"},
	},
	{
		name:   "the leader always skips ahead",
		breaks: "a distant follower closes its gap one fetch at a time",
		edits:  []edit{{"paxosgroup/catchup.go", "\tif r.lead.change != nil || r.self < 0 {\n", "\tif ON || r.lead.change != nil || r.self < 0 {\n"}},
		tests:  []string{"paxosgroup TestAGapIsClosedAsFastAsTheLinkAllows"},
	},
	{
		name:   "the leader never skips ahead",
		breaks: "commits wait until the only follower has closed its gap",
		edits:  []edit{{"paxosgroup/catchup.go", "\treturn r.quorums.phase2(others)\n", "\treturn ON || r.quorums.phase2(others)\n"}},
		tests:  []string{"paxosgroup TestNewEntriesGoFirstWhenTheQuorumNeedsAFollowerThatLags"},
	},
	{
		name:   "a follower that lags has the usual window",
		breaks: "a follower falls further behind while answers take twice as long as they did",
		edits:  []edit{{"paxosgroup/catchup.go", "f.backlog.wide = f.next", "f.backlog.wide = !ON && f.next"}},
		tests:  []string{"paxosgroup TestAFollowerKeepsUpWhenItsRouteGetsLonger"},
	},
	{
		name:   "a full follower refuses its gap",
		breaks: "a follower that holds many new entries takes one old entry for each round trip",
		edits:  []edit{{"paxosgroup/acceptor.go", "e.Slot == prefix+1 && e.Slot <= m.Chosen {", "!ON && e.Slot == prefix+1 && e.Slot <= m.Chosen {"}},
		tests:  []string{"paxosgroup TestAFollowerThatIsFullStillTakesItsGap"},
	},
	{
		name:   "each group has its whole window",
		breaks: "twenty busy shards hold twenty windows in the memory of the leader and of each follower",
		edits:  []edit{{"paxosgroup/sharing.go", " && r.cfg.Siblings != nil\n", " && r.cfg.Siblings != nil && !ON\n"}},
		tests:  []string{"paxosgroup TestGroupsShareTheirWindows"},
	},
	{
		name:   "the log's queue has one buffer",
		breaks: "what waits for the disk takes several times its size in memory",
		edits:  []edit{{"paxosgroup/slotlog/log.go", "\tmost := l.bufferBytes()\n", "\tmost := l.bufferBytes()\n\tif ON {\n\t\tmost = segmentBytesMax\n\t}\n"}},
		tests:  []string{"paxosgroup/slotlog TestLongQueue"},
	},
}
