package chaos

// mutantsOfEarlyCommits are the safeguards of quorate.commit = early.
var mutantsOfEarlyCommits = []mutant{
	{
		name:   "early COMMIT is answered at once",
		breaks: "the tag COMMIT of an early commit is not held",
		edits:  []edit{{"sidecar/gateway/earlycommit/gate.go", "\t\treturn endsBlock(head) || ", "\t\treturn !ON && endsBlock(head) || "}},
		tests:  []string{"sidecar/gateway/earlycommit TestConversations", "test/cluster TestEarlyCommits"},
	},
	{
		name:   "early commit at a Sync is not seen",
		breaks: "ReadyForQuery is not held, although a pipeline without BEGIN commits just before it",
		edits:  []edit{{"sidecar/gateway/earlycommit/gate.go", "\t\treturn isIdle(head) && !g.over\n", "\t\treturn !ON && isIdle(head) && !g.over\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestCommitAtSync"},
	},
	{
		name:   "early commits without asking",
		breaks: "the server gets a permit, and answers are held, although no transaction has asked",
		edits:  []edit{{"sidecar/gateway/earlycommit/keeper.go", "\treturn at != 0 && time.Since(k.born)-at < idleAfter && ", "\treturn (ON || at != 0 && time.Since(k.born)-at < idleAfter) && "}},
		tests:  []string{"sidecar/gateway/earlycommit TestOnlyWhenAsked"},
	},
	{
		name:   "readers see early commits",
		breaks: "only transactions that commit early are held, not those that read them",
		edits:  []edit{{"sidecar/gateway/earlycommit/conn.go", "\tcase c.unconfirmed.Load():\n", "\tcase ON || c.unconfirmed.Load():\n"}},
		faults: "partition",
		tests:  []string{"sidecar/gateway/earlycommit TestConversations"},
	},
	{
		name:   "errors reveal early commits",
		breaks: "an error is not held",
		edits:  []edit{{"sidecar/gateway/earlycommit/gate.go", "\t\treturn string(pgwire.Field(head, 'V')) != \"FATAL\"\n", "\t\treturn !ON && string(pgwire.Field(head, 'V')) != \"FATAL\"\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestConversations"},
	},
	{
		name:   "notifications reveal early commits",
		breaks: "a notification of the session's own server is not held",
		edits:  []edit{{"sidecar/gateway/earlycommit/gate.go", "\tcase notification:\n\t\treturn true\n", "\tcase notification:\n\t\treturn !ON\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestNotificationIsHeld"},
	},
	{
		name:   "other regions hear of early commits",
		breaks: "a notification is sent to other regions before its early commit is effective",
		edits:  []edit{{"sidecar/gateway/notify/source.go", "\t\tcase n != nil && s.early.Due():\n", "\t\tcase n != nil && !ON && s.early.Due():\n"}},
		tests:  []string{"test/cluster TestEarlyCommits"},
	},
	{
		name:   "unconfirmed covers own commits",
		breaks: "a session with quorate.read = unconfirmed is not held for its own early commit",
		edits:  []edit{{"sidecar/gateway/earlycommit/gate.go", "p == holdAsked && g.asked)", "!ON && p == holdAsked && g.asked)"}},
		tests:  []string{"sidecar/gateway/earlycommit TestUnconfirmedReads"},
	},
	{
		name:   "holding never ends",
		breaks: "answers stay held after the last early commit",
		edits:  []edit{{"sidecar/gateway/earlycommit/keeper.go", "\tk.store(k.load() &^ holding)\n", "\tif !ON {\n\t\tk.store(k.load() &^ holding)\n\t}\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestHoldingEnds"},
	},
	{
		name:   "holding ends before the last early commit",
		breaks: "transactions that still have a permit are not waited for",
		edits:  []edit{{"sidecar/gateway/earlycommit/session.go", "\tif len(w.holders) == 0 {\n", "\tif ON || len(w.holders) == 0 {\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestHoldingEnds"},
	},
	{
		name:   "a restart forgets early commits",
		breaks: "a new sidecar does not hold answers, although early commits of the last one may be lost",
		edits:  []edit{{"sidecar/gateway/earlycommit/keeper.go", "os.Stat(k.marker); !errors.Is(", "os.Stat(k.marker); !ON && !errors.Is("}},
		tests:  []string{"sidecar/gateway/earlycommit TestRestart"},
	},
	{
		name:   "a lost term releases held answers",
		breaks: "a wait that has failed counts as confirmed",
		edits:  []edit{{"sidecar/gateway/earlycommit/waiter.go", "\t\t\tif r.err != nil || ", "\t\t\tif !ON && r.err != nil || "}},
		tests:  []string{"sidecar/gateway/earlycommit TestLostTerm"},
	},
	{
		name:   "a held answer outlives a repair",
		breaks: "an answer of a session that a repair has ended is confirmed by a later wait",
		edits:  []edit{{"sidecar/gateway/earlycommit/session.go", "\t\tif w.clean != r.epoch {\n", "\t\tif !ON && w.clean != r.epoch {\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestAnswerFromBeforeRepair"},
	},
	{
		name:   "an id waits behind a held answer",
		breaks: "the gateway does not learn that a request has written while an earlier message is held",
		edits:  []edit{{"sidecar/gateway/earlycommit/conn.go", "\tif c.gate.id != \"\" {\n", "\tif ON || c.gate.id != \"\" {\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestWriteBehindHeldAnswer"},
	},
	{
		name:   "a running request has changed nothing",
		breaks: "a client is told to repeat a request that the server may still commit",
		edits:  []edit{{"sidecar/gateway/earlycommit/conn.go", "\tcase !over:\n", "\tcase !ON && !over:\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestWriteBehindHeldAnswer"},
	},
	{
		name:   "early commits go on without a majority",
		breaks: "the permit is renewed although no commit is confirmed",
		edits:  []edit{{"sidecar/gateway/earlycommit/session.go", "\tif !s.proof.succeeded() {\n", "\tif !ON && !s.proof.succeeded() {\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestLostMajority"},
	},
	{
		name:   "early commits in two logs",
		breaks: "a region that leads two logs permits early commits",
		edits:  []edit{{"sidecar/region/confirm.go", "\treturn led == 1\n", "\treturn led == 1 || ON && led > 1\n"}},
		tests:  []string{"test/cluster TestEarlyCommitsInShards"},
	},
	{
		name:   "a second log opens beside early commits",
		breaks: "clients can write in another log what they have read of an early commit that may be lost",
		edits:  []edit{{"sidecar/gateway/earlycommit/keeper.go", "\tif !k.holds() {\n\t\treturn nil\n", "\tif ON || !k.holds() {\n\t\treturn nil\n"}},
		tests:  []string{"sidecar/gateway/earlycommit TestSecondLog"},
	},
}
