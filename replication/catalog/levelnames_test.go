package catalog_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"quorate/replication/catalog"
)

// The SQL takes every log level from the constants of this package.
func TestLevelsHaveNames(t *testing.T) {
	number := regexp.MustCompile(`(\bl\.level|quorate\.level l\)) *(<|<=|=|>=|>) *\d+|require_level\(\d+`)
	objects, _ := filepath.Glob("objects/*.sql")
	for _, name := range append(objects, "../verify/schema.sql") {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, found := range number.FindAll(text, -1) {
			t.Errorf("%s has a log level as a number: %s; write a name such as /* catalog.LevelUnfinished */", name, found)
		}
		if strings.Contains(catalog.FillLevels(string(text)), "/* catalog.") {
			t.Errorf("%s names a log level that FillLevels does not know", name)
		}
	}
}
