package chaos

// mutantsOfTenants are the safeguards of foreign keys from a shard to main, and of schemas that join a shard.
var mutantsOfTenants = []mutant{
	{
		name:     "a join passes an open deletion",
		breaks:   "a schema joins a shard while a transaction is open that has deleted one of its parents, or changed its key",
		objects:  []edit{{"parent_keys", "    EXECUTE format('LOCK TABLE ONLY %s IN SHARE ROW EXCLUSIVE MODE', relation::regclass);\n", ""}},
		faults:   "slow links",
		features: features{withShards, withTenants},
		tests: []string{
			"replication/catalog TestSchemaJoinsAShard/it_waits_for_the_deletion_of_a_parent",
			"replication/catalog TestSchemaJoinsAShard/it_waits_for_a_change_of_its_key",
		},
	},
	{
		name:     "replay passes a need",
		breaks:   "a region applies a shard's commits before the part of main's log that has their parents",
		edits:    []edit{{"sidecar/shard/foreignkeys.go", "\tif after <= shown {\n", "\tif ON && p.Step == entry.Needs || after <= shown {\n"}},
		faults:   "slow links",
		features: features{withShards, withTenants},
	},
	{
		name:     "a missing parent is not awaited",
		breaks:   "a shard's leader refuses a child whose parent it has not applied yet",
		objects:  []edit{{"parent_keys", "PERFORM quorate.await_parents(%7$s::pg_catalog.oid);", "NULL;"}},
		faults:   "slow links",
		features: features{withShards, withTenants},
		tests:    []string{"replication/catalog TestKeysToMain/a_missing_parent_is_awaited"},
	},
	{
		name:     "a parent can be deleted beside a shard",
		breaks:   "main's leader deletes a parent, or changes its key, while a shard that refers to it has a log of its own",
		objects:  []edit{{"parent_keys", "    IF quorate.log_of(TG_ARGV[0]) <> TG_ARGV[0] THEN\n", "    RETURN NULL;\n    IF false THEN\n"}},
		faults:   "slow links",
		features: features{withShards, withTenants},
		tests:    []string{"replication/catalog TestKeysToMain/keys_can_only_be_added"},
	},
	{
		name:    "a joining schema stays open",
		breaks:  "any region takes writes in a schema that is on its way to a shard",
		objects: []edit{{"joins", "    ELSIF NOT quorate.is_replay() THEN\n", "    ELSIF false THEN\n"}},
		tests:   []string{"replication/catalog TestSchemaJoinsAShard/closed"},
	},
}
