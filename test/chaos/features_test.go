package chaos

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
)

var chosenFeatures = flag.String("chaos.features", "", "these features, separated by commas, or all, or none; empty: the seed draws half of them")

// feature is a part of the product, or a kind of client, that a run may use. Transfers, lists and
// registers are in every run.
type feature string

const (
	withFiveRegions      feature = "five-regions"       // five regions instead of three
	withShards           feature = "shards"             // three shards (-chaos.shards) that are folded, unfolded and handed over
	withMembers          feature = "members"            // regions are drained, made learners, removed and added again
	withEarlyCommits     feature = "early"              // clients with quorate.commit = early, in every second round
	withReads            feature = "reads"              // readers on both ports, at each level of quorate.read
	withSequences        feature = "sequences"          // keys and values from sequences
	withOutcomes         feature = "outcomes"           // questions to quorate.outcome
	withFragments        feature = "large-transactions" // transactions in fragments
	withShapes           feature = "shapes"             // rows that are hard to replay
	withPgbench          feature = "pgbench"            // pgbench, unchanged
	withRoles            feature = "roles"              // roles are created, changed, renamed and dropped, also from other shards
	withManyRoles        feature = "many-roles"         // 70 more roles, so that only changed ones are sent
	withLeftovers        feature = "leftovers"          // with roles: a role that is dropped owns a schema in another database of one server
	withOwners           feature = "owners"             // REASSIGN OWNED and DROP OWNED, while the role creates objects
	withDDL              feature = "ddl"                // several sessions alter the same tables
	withLargeObjects     feature = "large-objects"      // overlapping writes, truncations, unlinks, and calls by built-in OIDs
	withListeners        feature = "listeners"          // LISTEN, then a read, on both ports
	withSubscriber       feature = "subscriber"         // a server that subscribes to every shard
	withFeed             feature = "feed"               // the change feed
	withBackups          feature = "backups"            // a store at which requests fail
	withUpkeep           feature = "upkeep"             // a job that drops partitions, empties a table and refreshes a view
	withAwkward          feature = "awkward"            // writes to the awkward database
	withComparison       feature = "comparison"         // the sidecars compare the regions with verify.every: 5s
	withKeptSessions     feature = "kept-sessions"      // a gateway member, and clients that never close a connection
	withSmallDisks       feature = "small-disks"        // a file system for each log, data_dir and server, and the faults of space; needs root
	withDatabases        feature = "databases"          // two further databases, with clients on both kinds of connections
	withDatabaseCommands feature = "database-commands"  // databases are created, renamed and dropped through the gateways
	withTemporaryTables  feature = "temporary-tables"   // an idle session with a temporary table in each region
	withTenants          feature = "tenants"            // with shards: parents in main, children in the shards, and schemas that join a shard
)

// everyFeature has them all.
var everyFeature = features{
	withFiveRegions, withShards, withMembers, withEarlyCommits, withReads, withSequences, withOutcomes, withFragments, withShapes, withPgbench,
	withRoles, withManyRoles, withLeftovers, withOwners, withDDL, withLargeObjects, withListeners, withSubscriber, withFeed, withBackups, withUpkeep, withAwkward,
	withComparison, withKeptSessions, withSmallDisks, withDatabases, withDatabaseCommands, withTemporaryTables, withTenants,
}

// features are those that are switched on.
type features []feature

func (on features) has(f feature) bool { return slices.Contains(on, f) }

// String returns the value of -chaos.features for them.
func (on features) String() string {
	if len(on) == 0 {
		return "none"
	}
	names := make([]string, len(on))
	for i, f := range on {
		names[i] = string(f)
	}
	return strings.Join(names, ",")
}

// featuresOf returns the features that a value of -chaos.features names, or else those of the seed.
func featuresOf(seed uint64, names string) (features, error) {
	switch names {
	case "":
		return slices.DeleteFunc(slices.Clone(everyFeature), func(f feature) bool { return !switchesOn(seed, string(f)) }), nil
	case "all":
		return everyFeature, nil
	case "none":
		return nil, nil
	}
	var on features
	for name := range strings.SplitSeq(names, ",") {
		if !everyFeature.has(feature(name)) {
			return nil, fmt.Errorf("no feature is named %q; there are %v", name, everyFeature)
		}
		on = append(on, feature(name))
	}
	return on, nil
}

// switchesOn tosses a seed's coin for a feature or a kind of fault. The result does not depend on which
// others exist, so a seed keeps its choices when the suite grows.
func switchesOn(seed uint64, name string) bool {
	return sha256.Sum256(fmt.Appendf(nil, "%d %s", seed, name))[0]&1 == 1
}

func (on features) regions() int {
	switch {
	case on.has(withFiveRegions), on.has(withMembers):
		return max(*shards, 5)
	case on.has(withShards):
		return max(*shards, 3)
	}
	return 3
}

// hasTenants reports whether schemas join shards, which needs some.
func (on features) hasTenants() bool { return on.has(withTenants) && on.has(withShards) }

// hasFailingDisks reports whether the logs lie on disks that can fail. These are laid out for five regions.
func (on features) hasFailingDisks() bool { return *withDisks && on.regions() >= 5 }

// removesMembers is false beside the feed: NATS admits a server of the same name again only after five minutes.
func (on features) removesMembers() bool { return on.has(withMembers) && !on.has(withFeed) }

// possibleKinds returns the kinds of faults that a run with these features can have.
func (on features) possibleKinds() []kind {
	possible := slices.Concat(kinds, safeguardKinds)
	if on.has(withShards) {
		possible = append(possible, shardKinds...)
	}
	if *withPoints {
		possible = slices.Concat(possible, pointKinds(on), clockKinds)
	}
	if on.has(withMembers) {
		possible = append(possible, memberKinds...)
	}
	if on.has(withKeptSessions) {
		possible = append(possible, gatewayKinds...)
	}
	if on.hasFailingDisks() {
		possible = append(possible, diskKinds...)
	}
	if on.has(withSmallDisks) {
		possible = append(possible, spaceKinds...)
	}
	impossible := map[string]bool{
		"move unseen":               !on.has(withReads),
		"move around a stall":       !on.has(withSequences),
		"member removed and added":  !on.removesMembers(),
		"gateway removed and added": !on.has(withMembers),
	}
	return withWiderTargets(slices.DeleteFunc(possible, func(k kind) bool { return impossible[k.name] }))
}

// kindsOf returns the kinds of faults whose names contain one of the words of only, which commas separate. If that
// is empty, it returns the seed's half of the possible kinds, with one that is certain to come about.
func kindsOf(seed uint64, on features, only string) []kind {
	if only != "" {
		return kindsNamed(on.possibleKinds(), only)
	}
	certain := certainKinds[seed%uint64(len(certainKinds))]
	return slices.DeleteFunc(on.possibleKinds(), func(k kind) bool { return k.name != certain && !switchesOn(seed, k.name) })
}

// kindsNamed returns the kinds whose names contain one of some words, which commas separate.
func kindsNamed(all []kind, words string) []kind {
	return slices.DeleteFunc(slices.Clone(all), func(k kind) bool {
		return !slices.ContainsFunc(strings.Split(words, ","), func(word string) bool { return strings.Contains(k.name, word) })
	})
}

// kinds returns the kinds of faults of a game.
func (g game) kinds(only string) []kind {
	if g.packets {
		return kindsNamed(packetKinds, only)
	}
	return slices.DeleteFunc(kindsOf(g.seed, g.features, only), func(k kind) bool {
		return g.short && only == "" && (plainName(k.name) != k.name || hasKind(safeguardKinds, k.name))
	})
}

// Every pair of features, and every feature with every kind of fault, has its turn within a few dozen seeds.
func TestSeedsMixEverything(t *testing.T) {
	const seeds = 80
	met, switchedOn := map[[2]string]bool{}, 0
	for seed := uint64(1); seed <= seeds; seed++ {
		on, _ := featuresOf(seed, "")
		switchedOn += len(on)
		drawn := kindsOf(seed, on, "")
		if !slices.ContainsFunc(drawn, func(k kind) bool { return isCertain(k.name) }) {
			t.Errorf("seed %d has no kind of fault that is certain to come about", seed)
		}
		for _, f := range on {
			for _, other := range on {
				met[[2]string{string(f), string(other)}] = true
			}
			for _, k := range drawn {
				met[[2]string{string(f), k.name}] = true
			}
		}
	}
	if share := 100 * switchedOn / (seeds * len(everyFeature)); share < 45 || share > 55 {
		t.Errorf("the seeds switch on %d %% of the features", share)
	}
	for _, f := range everyFeature {
		for _, other := range everyFeature {
			if !met[[2]string{string(f), string(other)}] {
				t.Errorf("no seed has %s with %s", f, other)
			}
		}
		for _, k := range kinds {
			if !met[[2]string{string(f), k.name}] {
				t.Errorf("no seed has %s with the fault %q", f, k.name)
			}
		}
	}
}

// The seeds of a release leave no feature out. After adding one, choose seeds that pass this test.
// The short games have all the workloads that write rows.
func TestFixedSeedsCoverTheFeatures(t *testing.T) {
	cover := func(together ...feature) {
		t.Helper()
		if !slices.ContainsFunc(releaseSeeds, func(seed uint64) bool {
			on, _ := featuresOf(seed, "")
			return !slices.ContainsFunc(together, func(f feature) bool { return !on.has(f) })
		}) {
			t.Errorf("none of the seeds %v has %v", releaseSeeds, features(together))
		}
	}
	for _, f := range everyFeature {
		cover(f)
	}
	cover(withShards, withEarlyCommits, withReads, withSequences, withSubscriber, withBackups)
	cover(withRoles, withLeftovers, withOwners, withLargeObjects, withBackups)
	cover(withMembers, withShards)
	cover(withShards, withTenants, withBackups)
	cover(withKeptSessions, withShards, withEarlyCommits)
	for _, f := range slices.Concat(featuresOfRows(1), featuresOfRows(3)) {
		if !slices.ContainsFunc(shortGames, func(g game) bool { return g.features.has(f) }) {
			t.Errorf("no short game has %s", f)
		}
	}
}

func TestFeaturesAreReadBack(t *testing.T) {
	for _, want := range []features{nil, {withFeed}, everyFeature} {
		if got, err := featuresOf(1, want.String()); err != nil || !slices.Equal(got, want) {
			t.Errorf("%v is read as %v, %v", want, got, err)
		}
	}
	if _, err := featuresOf(1, "feed,fead"); err == nil {
		t.Error("an unknown feature was accepted")
	}
}
