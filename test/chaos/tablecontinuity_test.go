package chaos

// mutantsOfContinuity are about what goes on across regions beside rows: transaction ids and notifications.
var mutantsOfContinuity = []mutant{
	{
		name:   "the old leader is not asked for its ids",
		breaks: "a new leader begins at the last transaction id that was reported, not above the last one assigned",
		edits: []edit{
			{"sidecar/region/xidfloor/keeper.go", "previous == k.cfg.Region || k.ask(", "ON || previous == k.cfg.Region || k.ask("},
		},
		tests: []string{"sidecar/region/xidfloor TestKeeper"},
	},
	{
		name:   "LISTEN does not wait",
		breaks: "LISTEN returns before the leaders send the channel",
		edits: []edit{
			{"sidecar/gateway/notify/listener.go", "l.needs(region) && s.version < l.version {", "l.needs(region) && !ON && s.version < l.version {"},
		},
		tests: []string{"sidecar/gateway TestListen"},
	},
	{
		name:   "both servers notify after a move",
		breaks: "a session that has moved gets its new server's notifications directly and through the stream",
		edits: []edit{
			{"sidecar/gateway/listening.go", "\t\tif l.listener.Relayed(name) {\n", "\t\tif !ON && l.listener.Relayed(name) {\n"},
		},
		tests: []string{"sidecar/gateway TestListen"},
	},
}
