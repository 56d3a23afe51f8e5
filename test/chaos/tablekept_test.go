package chaos

// mutantsOfKeptSessions switch off what makes it safe for a session to outlast its leader.
var mutantsOfKeptSessions = []mutant{
	{
		name:   "no announcement means not committed",
		breaks: "a request whose id was lost is sent again although the log has it",
		edits:  []edit{{"sidecar/gateway/tracker/loss.go", "if f.Last >= o.firstID() {", "if f.Last >= o.firstID() && !(ON && t.id == \"\") {"}},
		tests:  []string{"sidecar/gateway TestConversationsAcrossLoss"},
	},
	{
		name:   "a verdict before the opening",
		breaks: "a request counts as lost while its region can still commit it",
		edits:  []edit{{"sidecar/shard/verdict/judge.go", "if end.leader == lost {", "if !ON && end.leader == lost {"}},
		tests:  []string{"sidecar/shard/verdict TestAwaitAgainstTheTruth"},
	},
	{
		name:   "void entries count",
		breaks: "a COMMIT succeeds whose entry has no effect",
		edits:  []edit{{"sidecar/shard/verdict/stretch.go", "if d.Verdict != paxosgroup.Effective", "if !ON && d.Verdict != paxosgroup.Effective"}},
		tests:  []string{"sidecar/shard/verdict TestAwaitAgainstTheTruth"},
	},
	{
		name:   "the previous transaction counts",
		breaks: "a request is taken for committed because an earlier one of its session is in the log",
		edits:  []edit{{"sidecar/gateway/tracker/loss.go", "\tif o.running {", "\tif o.running || ON {"}},
		tests:  []string{"sidecar/gateway TestConversationsAcrossLoss"},
	},
	{
		name:   "COMMIT in a failed block passes",
		breaks: "the COMMIT of a lost transaction returns without an error",
		edits:  []edit{{"sidecar/gateway/tracker/doom.go", "; !r.rollback {", "; !ON && !r.rollback {"}},
		tests:  []string{"sidecar/gateway TestConversationsAcrossLoss"},
	},
	{
		name:   "an empty query passes in a lost transaction",
		breaks: "a driver finds its connection sound although its transaction and its locks are gone",
		edits:  []edit{{"sidecar/gateway/tracker/doom.go", ", kind == emptyQuery:", ", !ON && kind == emptyQuery:"}},
		tests:  []string{"sidecar/gateway TestKeptSessions/lost_transactions"},
	},
	{
		name:   "safe keeps a lost transaction",
		breaks: "a program that has not asked for it gets 40001 on an open connection",
		edits:  []edit{{"sidecar/gateway/choice.go", "keep == config.KeepSafe && loses:", "!ON && keep == config.KeepSafe && loses:"}},
		tests:  []string{"sidecar/gateway TestKeptSessions/choices"},
	},
	{
		name:   "the holder of a transaction's lock stays",
		breaks: "a session that only watches its connection believes that it still holds an advisory lock",
		edits:  []edit{{"sidecar/gateway/tracker/stakes.go", "{ return t.stakes.named || t.stakes.always }", "{ return !ON && (t.stakes.named || t.stakes.always) }"}},
		tests:  []string{"sidecar/gateway TestKeptSessions/lost_transactions"},
	},
	{
		name:   "the answer of another request goes into the log",
		breaks: "a client gets the result of a later statement for the one that has committed",
		edits:  []edit{{"sidecar/gateway/results/exchange.go", "&& r.xid == xid {", "&& (ON || r.xid == xid) {"}},
		tests:  []string{"sidecar/gateway/results TestConn"},
	},
	{
		name:   "rows of an answer come twice",
		breaks: "a client gets from the log the rows that it had before the leader failed",
		edits:  []edit{{"sidecar/gateway/tracker/result.go", "\t\tfrom += t.open.given.unfinished\n", "\t\tif !ON {\n\t\t\tfrom += t.open.given.unfinished\n\t\t}\n"}},
		tests:  []string{"sidecar/gateway/tracker TestAnswersFromTheLog"},
	},
	{
		name:   "a request is sent again after its first answer",
		breaks: "a client gets a part of an answer twice",
		edits:  []edit{{"sidecar/gateway/tracker/loss.go", "&& !o.answered &&", "&& (ON || !o.answered) &&"}},
		tests:  []string{"sidecar/gateway TestConversationsAcrossLoss"},
	},
	{
		name:   "a request is sent again after a crash",
		breaks: "a statement that crashes one server gets to the next",
		edits:  []edit{{"sidecar/gateway/tracker/loss.go", "(!f.Crashed ||", "(ON || !f.Crashed ||"}},
		tests:  []string{"sidecar/gateway TestConversationsAcrossLoss"},
	},
	{
		name:   "SET leaves the state known",
		breaks: "a session goes on without a setting that it has just made",
		edits:  []edit{{"replication/sqltext/session.go", "first.is(\"set\") && ts.setsLasting(0)", "!ON && first.is(\"set\") && ts.setsLasting(0)"}},
		tests:  []string{"sidecar/gateway/state TestRestoredStateIsTheServers"},
	},
	{
		name:   "a setting outlives its savepoint",
		breaks: "a session goes on with a tenant that ROLLBACK TO has taken back",
		edits:  []edit{{"sidecar/gateway/tracker/changes.go", "\t\tif i >= 0 {\n", "\t\tif ON {\n\t\t\tkept = len(x.pending)\n\t\t} else if i >= 0 {\n"}},
		tests:  []string{"sidecar/gateway/state TestRestoredStateIsTheServers"},
	},
	{
		name:   "an advisory lock survives",
		breaks: "a session goes on without the lock that it believes to hold",
		edits:  []edit{{"sidecar/gateway/unkept.go", "case k.immovable != nil:", "case !ON && k.immovable != nil:"}},
		tests:  []string{"sidecar/gateway TestKeptSessions/obstacles"},
	},
	{
		name:   "a terminated session returns",
		breaks: "a session that an administrator has ended goes on after the next failover",
		edits:  []edit{{"sidecar/gateway/routing/await.go", "\t\tif takes {", "\t\tif takes && !ON {"}},
		tests:  []string{"sidecar/gateway TestKeptSessions/termination"},
	},
	{
		name:   "a late request reaches its old server",
		breaks: "a request takes effect there and with the leader in between",
		edits:  []edit{{"sidecar/gateway/localserver/relay.go", "&& c.superseded() {", "&& c.superseded() && !ON {"}},
		tests:  []string{"sidecar/gateway TestKeptSessions/a_region_that_leads_again"},
	},
	{
		name:   "a cancelled request waits on",
		breaks: "a write that its client has cancelled runs when there is a server again",
		edits:  []edit{{"sidecar/gateway/flow/flow.go", "\tcase s.request != cancelled:", "\tcase ON || s.request != cancelled:"}},
		tests:  []string{"sidecar/gateway/flow TestGeneratedOrdersOfNotices"},
	},
	{
		name:   "a writer reads other shards as they are",
		breaks: "a session on listen.postgres misses commits of another shard, whatever its quorate.read",
		edits:  []edit{{"sidecar/gateway/reading.go", "s.request.Writes && !s.track.MayRead(p) {", "s.request.Writes && (ON || !s.track.MayRead(p)) {"}},
		faults: "fold", shards: 2, features: features{withReads, withShards},
	},
	{
		name:   "a request is sent again to an old database",
		breaks: "after a failover a request runs before the next leader has caught up in the other shards",
		edits:  []edit{{"sidecar/gateway/reading.go", "\tif since == nil {\n", "\tif ON || since == nil {\n"}},
		tests:  []string{"sidecar/gateway TestLevelsOfWriters"},
	},
	{
		name:   "a write reaches only its own table",
		breaks: "a session goes on although its write has fired a trigger of another table",
		edits:  []edit{{"sidecar/gateway/state/callers.go", "\t\t\tadd(g.dependents[oid], reaches[oid])\n", "\t\t\tif !ON {\n\t\t\t\tadd(g.dependents[oid], reaches[oid])\n\t\t\t}\n"}},
		tests:  []string{"sidecar/gateway TestTriggersCountForTheirWriters"},
	},
	{
		name:   "a request outlives its client",
		breaks: "a write that waits in the gateway runs although its connection is closed",
		edits:  []edit{{"sidecar/gateway/proxy.go", "if waited && s.track.Runs(p)", "if !ON && waited && s.track.Runs(p)"}},
		tests:  []string{"sidecar/gateway TestRequestsThatAreGivenUp/a_fresh_read"},
	},
	{
		name:   "the next leader answers a ROLLBACK",
		breaks: "a transaction that has read a lost early commit ends without an error",
		edits:  []edit{{"sidecar/gateway/tracker/loss.go", "Unconfirmed: t.status == inBlock", "Unconfirmed: !ON && t.status == inBlock"}},
		tests:  []string{"test/cluster TestRollbackAfterReadingALostCommit"},
	},
}
