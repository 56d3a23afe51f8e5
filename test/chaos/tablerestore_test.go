package chaos

// mutantsOfRestores are the safeguards of quorate restore and quorate undo.
var mutantsOfRestores = []mutant{
	{
		name:   "a restore ends with an object",
		breaks: "a restore replays all of the archive's object that holds its target",
		edits:  []edit{{"sidecar/shard/restore/order.go", "o.advance(piece.Group, min(piece.Last, p.Cut[piece.Group]))", "o.advance(piece.Group, map[bool]paxosgroup.Slot{false: min(piece.Last, p.Cut[piece.Group]), true: piece.Last}[ON && piece.After < p.Cut[piece.Group]])"}},
		faults: "transfer", shards: 3,
	},
	{
		name:   "a restore skips large transactions",
		breaks: "a restore does not replay a transaction that came in fragments",
		edits:  []edit{{"sidecar/shard/restore/order.go", "\t\tif err == nil && tx != nil {\n", "\t\tif err == nil && tx != nil && !(ON && tx.Fragments != nil) {\n"}},
		tests:  []string{"test/cluster TestRestore/targets"},
	},
	{
		name:   "an undo overwrites later work",
		breaks: "the script of quorate undo does not check that its rows are as the transaction left them",
		edits:  []edit{{"sidecar/shard/restore/undo/script.go", "is undone\\n\", apply, tx.slot)", "is undone\\n\", strings.Replace(apply, \"IF wrong > 0\", fmt.Sprint(\"IF wrong > 0 AND \", !ON), 1), tx.slot)"}},
		tests:  []string{"sidecar/shard/restore/undo TestScriptIsTheInverse"},
	},
	{
		name:   "a cut passes a placement",
		breaks: "a restore has rows that were written after a fold, but not those that they update",
		edits:  []edit{{"sidecar/shard/restore/choose.go", "if p.Slot <= cut[p.Log] && cut[awaited(", "if !ON && p.Slot <= cut[p.Log] && cut[awaited("}},
		tests:  []string{"sidecar/shard/restore TestChoice"},
	},
	{
		name:   "a dead archiver is a quiet night",
		breaks: "a restore to a time after the end of the archive reports success",
		edits:  []edit{{"sidecar/shard/restore/choose.go", "case !open || timeIsCovered:", "case ON || !open || timeIsCovered:"}},
		tests:  []string{"sidecar/shard/restore TestChoice"},
	},
	{
		name:   "a gap is the end",
		breaks: "a restore of the latest state stops at a gap or damage, and reports success",
		edits:  []edit{{"sidecar/shard/restore/choose.go", "case l.broken != nil && (short", "case !ON && l.broken != nil && (short"}},
		tests:  []string{"sidecar/shard/restore TestChoice"},
	},
	{
		name:   "a restore believes the clock",
		breaks: "a commit that is dated next month ends a restore early, and that reports success",
		edits:  []edit{{"sidecar/shard/restore/clocks.go", "if e.earliest.IsZero() || e.at.Sub(", "if ON || e.earliest.IsZero() || e.at.Sub("}},
		tests:  []string{"sidecar/shard/restore TestNoClockEndsARestoreSilently"},
	},
	{
		name:   "marks end with the cut",
		breaks: "a restored sequence hands out a value that is in use",
		edits:  []edit{{"sidecar/shard/restore/choose.go", "case p.Type == entry.TypeMarks && l.ended:", "case !ON && p.Type == entry.TypeMarks && l.ended:"}},
		tests:  []string{"sidecar/shard/restore TestMarksAfterTheCut"},
	},
}
