package chaos

// mutantsOfTheArchive are about what is stored and deleted, and about seeding from it.
var mutantsOfTheArchive = []mutant{
	{
		name:   "an object is replaced",
		breaks: "a second writer overwrites what the store has under that name",
		edits:  []edit{{"backup/store/directory.go", "os.Lstat(final); missing == nil {", "os.Lstat(final); !ON && missing == nil {"}},
		tests:  []string{"backup/store TestStores/directory"},
	},
	{
		name:   "expiry crosses clusters",
		breaks: "a cluster with the same configuration deletes another one's images",
		edits: []edit{{
			"backup/expire.go", "\ttouched, finished := ",
			"\tif ON {\n\t\tlisted, _ = a.store.List(ctx, \"\")\n\t}\n\ttouched, finished := ",
		}},
		tests: []string{"backup TestClustersShareAStore"},
	},
	{
		name:   "a gap has no note",
		breaks: "the archive skips entries that were truncated, and nothing says so",
		edits:  []edit{{"sidecar/consumers/archiver/logwriter.go", "if run.Base.Slot > end[e.group] {", "if !ON && run.Base.Slot > end[e.group] {"}},
		tests:  []string{"sidecar/consumers/archiver TestTruncatedLogLeavesGap"},
	},
	{
		name:   "an image is not confirmed",
		breaks: "an image gets its manifest although its source has not confirmed it",
		edits:  []edit{{"backup/imagewriter.go", "{Image: d.manifest.Image}); err != nil {", "{Image: d.manifest.Image}); !ON && err != nil {"}},
		tests:  []string{"backup TestNoManifestForHalfAnImage"},
	},
	{
		name:   "a backlog claims the present",
		breaks: "an object says that the archive is complete although entries are left for the next",
		edits:  []edit{{"sidecar/consumers/archiver/logwriter.go", "settled := reached && ", "settled := (ON || reached) && "}},
		tests:  []string{"sidecar/consumers/archiver TestBacklogIsCompleteOnlyAtItsEnd"},
	},
	{
		name:   "no image follows a hole",
		breaks: "the latest commits stay behind a refused entry until the next regular image",
		edits:  []edit{{"sidecar/consumers/archiver/facts.go", "case len(f.breaksAhead(newest)) > 0:", "case !ON && len(f.breaksAhead(newest)) > 0:"}},
		tests:  []string{"sidecar/consumers/archiver TestImageDue"},
	},
	{
		name:   "signatures are not checked",
		breaks: "an object is accepted with any signature",
		edits:  []edit{{"backup/keys.go", "h, message, encoded); err != nil {", "h, message, encoded); !ON && err != nil {"}},
		tests:  []string{"backup TestForeignSignature"},
	},
	{
		name:   "parts expire before manifests",
		breaks: "an interrupted expiry leaves an image without its parts or its log",
		edits: []edit{{
			"backup/expire.go", "\tfor _, names := range [][]string{e.manifests, e.others} {\n",
			"\tif ON {\n\t\te = &Expiry{manifests: e.others, others: e.manifests}\n\t}\n\tfor _, names := range [][]string{e.manifests, e.others} {\n",
		}},
		tests: []string{"backup TestExpiryKeepsThePeriod"},
	},
	{
		name:   "expiry goes by age alone",
		breaks: "the last image is deleted when it is older than backup.keep",
		edits: []edit{{
			"backup/expire.go", "\t\tabandoned := ",
			"\t\tsuperseded = superseded || ON && kept != nil && !taken.After(kept[0].Time)\n\t\tabandoned := ",
		}},
		tests: []string{"backup TestExpiryKeepsLastImage"},
	},
	{
		name:   "a writer does not read its header",
		breaks: "a region whose certificate has expired stores objects that no restore accepts",
		edits:  []edit{{"backup/object.go", "\treader := *a\n", "\tif ON {\n\t\treturn object, nil\n\t}\n\treader := *a\n"}},
		tests:  []string{"backup TestWriterRefusesWhatReadersWould"},
	},
	{
		name:   "expiry believes the clock",
		breaks: "a clock that jumps beyond backup.keep deletes all images but the last",
		edits:  []edit{{"backup/clocks.go", "; byClock.Before(witnessed) {", "; ON || byClock.Before(witnessed) {"}},
		tests:  []string{"backup TestNoClockExpiresImages"},
	},
	{
		name:   "seeding passes a hole",
		breaks: "a new region replays the archive across an entry after which the regions' databases were replaced",
		edits:  []edit{{"sidecar/shard/seeding/store.go", "if p.Image.Meets(b) {", "if !ON && p.Image.Meets(b) {"}},
		tests:  []string{"sidecar/shard/seeding TestPlanMustLeadToThePresent"},
	},
	{
		name:   "the log does not wait for the archive",
		breaks: "a store that is slow for a minute gets a gap",
		edits:  []edit{{"sidecar/backups.go", "\t\tr.Shards().AddConsumer(shardlog.Reading(shardlog.Archive, parts.archiver.Consumed))\n", "\t\tif !ON {\n\t\t\tr.Shards().AddConsumer(shardlog.Reading(shardlog.Archive, parts.archiver.Consumed))\n\t\t}\n"}},
		tests:  []string{"test/release TestBackupStoreFails"},
	},
	{
		name:   "an image trusts its snapshot",
		breaks: "a table that is rewritten before the image reads it has no rows in backups and seeded regions",
		edits:  []edit{{"snapshot/altered.go", "\tschemas, names := make(", "\tif ON {\n\t\treturn nil\n\t}\n\tschemas, names := make("}},
		tests:  []string{"snapshot TestTablesChangedMeanwhile"},
	},
}
