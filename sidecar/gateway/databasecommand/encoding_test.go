package databasecommand

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestEncodingsAreReadAsTheServerDoes has a server write some letters in each of its encodings that has them.
func TestEncodingsAreReadAsTheServerDoes(t *testing.T) {
	unknown := []string{"EUC_JIS_2004", "EUC_TW", "JOHAB", "SHIFT_JIS_2004"} // docs/reference/sessions.md names them
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	rows, _ := conn.Query(t.Context(), "SELECT pg_encoding_to_char(contoencoding)::text FROM pg_conversion WHERE conforencoding = pg_char_to_encoding('UTF8')")
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(names) < 30 {
		t.Fatalf("the server has the encodings %q: %v", names, err)
	}
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return slices.Contains(unknown, name) }) {
		tried := 0
		for _, letter := range "ößšłğжαשبก表能한" {
			if name == "BIG5" && letter == 'ж' { // Its variants disagree on Cyrillic and kana, as that page says too.
				continue
			}
			var written []byte
			if conn.QueryRow(t.Context(), "SELECT convert_to($1, $2)", string(letter), name).Scan(&written) != nil {
				continue
			}
			if tried++; string(encodingNamed(name).read(written)) != string(letter) {
				t.Errorf("%c in %s is read as %q", letter, name, encodingNamed(name).read(written))
			}
		}
		if tried == 0 {
			t.Errorf("%s has none of the letters", name)
		}
	}
}
