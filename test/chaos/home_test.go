package chaos

import (
	"flag"
	"slices"
)

var chosenDatabase = flag.String("chaos.database", "", "where the workloads play: first or further; empty: the seed chooses, unless features are given")

// homeDatabase is the further database in which the workloads of some games play.
const homeDatabase = "home"

// onlyInFirst are the features that a further database lacks.
var onlyInFirst = features{withShards, withFeed, withEarlyCommits}

// chooseDatabase moves half of the games without shards into a further database.
func (g *game) chooseDatabase() {
	g.further = *chosenDatabase == "further" || *chosenDatabase == "" && *chosenFeatures == "" && !g.features.has(withShards) && switchesOn(g.seed, "further")
	if g.further {
		g.features = slices.DeleteFunc(slices.Clone(g.features), onlyInFirst.has)
	}
}

// database returns the value of -chaos.database for the game.
func (g game) database() string {
	if g.further {
		return "further"
	}
	return "first"
}

// restoreFlags returns the flags with which a restore makes the database of the workloads.
func (r *run) restoreFlags(flags ...string) []string {
	if flags = append(flags, "--cluster-id", r.clusterID); r.further {
		flags = append(flags, "--database", homeDatabase)
	}
	return flags
}
