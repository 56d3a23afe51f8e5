#!/usr/bin/env bash
# run.sh RESULTS short|full MAJOR… is make test-versions. On the newest minor release of each major
# version of PostgreSQL it runs the probes of the server's internals, the tests of DDL and of the fence,
# and clusters: one loses its leader between commands on roles, one runs the SQL of docs/reference/replication.md
# with what the version has brought, and in one a leader that was cut off is repaired and then seeded.
# The full set adds replay, sequences, replication slots, the gateway, further databases and a second decoding. The events of go test go to the
# directory RESULTS. What it cannot run it says at the end.
set -uo pipefail
cd "$(dirname "$0")/../.."

[ $# -ge 3 ] && [[ $2 =~ ^(short|full)$ ]] || {
	echo "usage: run.sh RESULTS short|full MAJOR…" >&2
	exit 2
}
export QUORATE_TESTS=all
results=$1 set=$2
shift 2

# Packages that run whole, and single tests of other packages.
whole=(./replication/internals)
parts=(./replication/capture ./test/core ./test/cluster ./test/features ./test/standby ./cmd/quorate ./sidecar/shard/restore/undo)
tests=(TestRunning TestCutShort TestFailover TestTemporaryTablesHoldNothingUp/a_fast_shutdown TestRewind/repair_meets_later_insert TestRewind/what_rows_cannot_say TestFeatures TestOldArchives TestScriptRefuses TestEveryFunctionIsJudged)
if [ "$set" = short ]; then
	parts+=(./replication/catalog ./replication/preflight ./replication/replay ./snapshot)
	tests+=(TestLargeBatchIsNotPublished TestTableFirstMetInALargeBatchIsPublishedAfterwards TestRenamedSchemas TestProbePrograms)
	tests+=(TestGeneratedValues TestRewrites TestSmallUpdateStaysSmall TestTemporalKeyIsLookedUp)
	tests+=(TestDDL TestBatchEndsInItsCommit TestFence TestWaitingCommits TestTemporaryDrops TestLoginTriggersThatWrite TestVirtualColumnsWithoutAKey)
	tests+=(TestFruitlessLooksDoNotGrowWithTheSchema TestSchemaChangesReadNoWholeCatalog)
else
	whole+=(./replication/{catalog,preflight,pgsession,replay,sequence,walsend} ./sidecar/gateway ./snapshot ./test/typenumbers)
	parts+=(./test/decoding)
	tests+=(TestDecoding TestStandby TestFurtherDatabases TestCommandsOnDatabases TestDatabasesThroughGateways)
fi
pattern=$(printf '^%s$|' "${tests[@]}" | sed 's,/,$/^,g; s,|$,,')

# run_on MAJOR runs both lists, with at most three clusters at a time. AT_ONCE=1 makes that one.
run_on() {
	local status=0 name go_test=(go test -json -count=1 -vet=off -timeout 40m -p "${AT_ONCE:-2}" -parallel "${AT_ONCE:-2}")
	bin/report run "$results/$1-whole.json" "${go_test[@]}" "${whole[@]}" || status=1
	bin/report run "$results/$1-parts.json" "${go_test[@]}" -run "$pattern" "${parts[@]}" || status=1
	# go test succeeds if a name matches nothing.
	for name in "${tests[@]}"; do
		grep -qF "\"Test\":\"$name\"" "$results/$1-parts.json" || {
			echo "$name has not run" >&2
			status=1
		}
	done
	return $status
}

missing=
failed=
for major in "$@"; do
	bin=$(test/versions/fetch.sh "$major")
	case $? in
	0) (export QUORATE_POSTGRES_BIN=$bin PATH=$bin:$PATH && bin/report versions && run_on "$major") || failed="$failed $major" ;;
	3) missing="$missing $major" ;;
	*) failed="$failed $major" ;;
	esac
done
[ -z "$missing" ] || echo "NOT RUN: the tests on PostgreSQL$missing: no programs in /usr/lib/postgresql/MAJOR/bin, and none that can be fetched"
[ -z "$failed" ] || {
	echo "failed on PostgreSQL$failed" >&2
	exit 1
}
