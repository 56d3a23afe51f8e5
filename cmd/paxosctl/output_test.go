package main

import (
	"strings"
	"testing"
)

func TestColumnsBesideWideCharacters(t *testing.T) {
	var got strings.Builder
	if err := printTable(&got, [][]string{{"DATABASE", "ROWS"}, {"受注管理台帳", "1"}, {"größe", "2"}}); err != nil {
		t.Fatal(err)
	}
	if want := "DATABASE      ROWS\n受注管理台帳  1\ngröße         2\n"; got.String() != want {
		t.Errorf("got\n%swant\n%s", got.String(), want)
	}
}
