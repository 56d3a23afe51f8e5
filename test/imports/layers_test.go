package imports

import (
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"quorate/test/checkout"
)

// layers has the folders of sidecar/, the lowest first. A package imports only from its own folder
// and from lower ones. Package sidecar itself puts them all together.
var layers = []string{"host", "postgres", "status", "cluster", "shard", "checks", "region", "consumers", "operator", "gateway"}

// layerOf returns the index in layers of the folder of a package below sidecar/, or -1.
func layerOf(pkg string) int {
	folder, _, _ := strings.Cut(pkg, "/")
	return slices.Index(layers, folder)
}

func TestSidecarHasLayers(t *testing.T) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	hasFiles := map[int]bool{}
	for file, imports := range importsByFile(t, os.DirFS(root), "sidecar") {
		pkg, below := strings.CutPrefix(path.Dir(file), "sidecar/")
		if !below {
			continue
		}
		own := layerOf(pkg)
		if own < 0 {
			t.Errorf("%s is in no layer: move its package into one of %v", file, layers)
			continue
		}
		hasFiles[own] = true
		for _, imported := range imports {
			other, inSidecar := strings.CutPrefix(imported, "quorate/sidecar/")
			generated := strings.HasSuffix(imported, "pb") // Messages import nothing of the sidecar, so every layer may use them.
			if inSidecar && !generated && layerOf(other) > own {
				t.Errorf("%s must not import %s, which is in a higher layer", file, imported)
			}
		}
	}
	for i, folder := range layers {
		if !hasFiles[i] {
			t.Errorf("sidecar/%s has no Go files", folder)
		}
	}
}
