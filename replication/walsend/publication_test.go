package walsend

import (
	"fmt"
	"strings"
	"testing"
)

// No tested server has such a publication. So the tests write the row that PostgreSQL 19 stores for an exception, or
// make the installed SQL forget a column that it knows.
func TestPublicationThatIsNotUnderstood(t *testing.T) {
	forget := func(function, column string) string {
		return fmt.Sprintf("UPDATE pg_proc SET prosrc = replace(prosrc, ',%s,', ',') WHERE oid = 'quorate.%s'::regproc", column, function)
	}
	for _, tc := range []struct{ name, prepare, define, want string }{
		{"an exception", "", `CREATE PUBLICATION p FOR ALL TABLES;
			INSERT INTO pg_publication_rel (oid, prpubid, prrelid) SELECT 99999, oid, 'secret'::regclass FROM pg_publication WHERE pubname = 'p';
			ALTER PUBLICATION p SET (publish = 'insert')`, `excludes table "public"."secret"`},
		{"an option of the publication", forget("publication_facts", "pubviaroot"), "CREATE PUBLICATION p FOR TABLE secret WITH (publish_via_partition_root)", "the option pubviaroot"},
		{"an option of a schema", forget("publication_facts", "pnpubid"), "CREATE PUBLICATION p FOR TABLES IN SCHEMA public", "the option pnpubid"},
		{"an option of a table", forget("table_facts", "prqual"), "CREATE PUBLICATION p FOR TABLE secret WHERE (id > 0)", "the option prqual"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := newPublisher(t, "CREATE TABLE secret (id int PRIMARY KEY)")
			p.exec(tc.prepare, "CREATE PUBLICATION plain FOR TABLE secret", tc.define, "INSERT INTO secret VALUES (1)")
			p.capture()
			p.requireFactsInLog()
			p.requireChanges("plain", "I public.secret")

			// One stream meets the publication in the log. The other begins after the last change.
			late := p.config()
			var err error
			if late.From, err = Advance(t.Context(), p.log, p.from, p.log.last); err != nil {
				t.Fatal(err)
			}
			for _, cfg := range []Config{p.config(), late} {
				got, err := p.stream(start(0, false, "p"), cfg)
				if requireCode(t, err, codeNotSupported); changes(got) != "" || !strings.Contains(err.Error(), tc.want) {
					t.Errorf("got %q and %v, want no change and %q", changes(got), err, tc.want)
				}
			}
		})
	}
}
