package imports

import (
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"quorate/test/checkout"
)

// layers has the packages below sidecar/, the lowest layer first. A package imports only from its own
// layer and from lower ones. Package sidecar itself puts them all together.
var layers = []struct {
	name     string
	packages []string
}{
	{"decisions", []string{"ledger", "liveness", "pacing", "placement", "role"}},
	{"base", []string{"activity", "admin", "config", "cputuning", "credentials", "diagnosis", "doubt", "fanout", "fdstore", "health", "history",
		"machine", "pgserver", "pgwire", "probing", "replaystop", "site", "socket", "verdict"}},
	{"core", []string{"cluster", "compare", "database", "prover", "region", "restore", "seeding", "shard", "shardlog", "site/neighbours", "sqlviews", "streaming"}},
	{"services", []string{"archiver", "changefeed", "console", "control", "patrol", "profile", "recovery", "replicationslots", "schemaproof", "xidfloor"}},
	{"gateway", []string{"gateway"}},
}

const baseLayer = 1

// layerOf returns the index of the layer of a package below sidecar/, or -1. A package that is not listed has the
// layer of its parent, but generated messages belong to the base wherever they lie.
func layerOf(pkg string) int {
	if strings.HasSuffix(pkg, "pb") {
		return baseLayer
	}
	for ; pkg != "."; pkg = path.Dir(pkg) {
		for i, l := range layers {
			if slices.Contains(l.packages, pkg) {
				return i
			}
		}
	}
	return -1
}

func TestSidecarHasLayers(t *testing.T) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for file, imports := range importsByFile(t, os.DirFS(root), "sidecar") {
		pkg, below := strings.CutPrefix(path.Dir(file), "sidecar/")
		if !below {
			continue
		}
		own := layerOf(pkg)
		if own < 0 && !seen[pkg] {
			t.Errorf("sidecar/%s has no layer: give it one here and in docs/internals/architecture.md", pkg)
		}
		seen[pkg] = true
		for _, imported := range imports {
			if other, ok := strings.CutPrefix(imported, "quorate/sidecar/"); ok && own >= 0 && layerOf(other) > own {
				t.Errorf("%s, of layer %s, must not import %s, of layer %s", file, layers[own].name, imported, layers[layerOf(other)].name)
			}
		}
	}
	for _, l := range layers {
		for _, pkg := range l.packages {
			if !seen[pkg] {
				t.Errorf("layer %s lists sidecar/%s, which has no Go files", l.name, pkg)
			}
		}
	}
}
