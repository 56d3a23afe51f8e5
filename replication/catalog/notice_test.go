package catalog_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"quorate/replication/sqlnotice"
)

// The SQL takes every code from the list of package sqlnotice, and raises every notice in that list.
func TestNoticesComeFromTheList(t *testing.T) {
	objects, _ := filepath.Glob("objects/*.sql")
	var filled strings.Builder
	for _, name := range append(objects, "slot_schema.sql") {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if code := regexp.MustCompile(`(RAISE INFO|quorate\.tell_gateway\()[^;]*'QU\d{3}'`).Find(text); code != nil {
			t.Errorf("%s has a code of its own: %s", name, code)
		}
		filled.WriteString(sqlnotice.Fill(string(text)))
	}
	for code, name := range sqlnotice.Names {
		if !strings.Contains(filled.String(), "ERRCODE = '"+code+"'") && !strings.Contains(filled.String(), "quorate.tell_gateway('"+code+"'") {
			t.Errorf("no function raises %s", name)
		}
	}
}
