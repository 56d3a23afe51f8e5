package sqlcheck

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/test/checkout"
)

// calledByComputedName has the functions whose callers add the schema to the name.
var calledByComputedName = []string{"quorate.close_fence", "quorate.quick_tag"}

var (
	qualifiedName = regexp.MustCompile(`\bquorate\.(\w+)`)
	sqlComment    = regexp.MustCompile(`(?m)(^|\s)-- .*$`)
	beginsBody    = regexp.MustCompile(`(?m)^CREATE OR REPLACE FUNCTION [^;$]*(\$\w*\$)`)
	goComment     = regexp.MustCompile(`(?m)(^|\s)// .*$`)
	// notACall matches what names a function without calling it: its definition, its privileges, its removal.
	notACall = regexp.MustCompile(`(?m)^CREATE OR REPLACE FUNCTION [^(]*|^(GRANT|REVOKE|DROP FUNCTION) [^;]*;`)
)

// requireCallers reports the functions of schema quorate to which no chain of calls leads. A chain begins in the
// product's Go, in a statement of its SQL, at a function in another schema, or on the manual's page of SQL.
func requireCallers(t *testing.T, conn *pgx.Conn) {
	bodies := map[string]string{}
	for _, function := range lines(t, conn, "SELECT p.oid::regproc || ' ' || coalesce(pg_get_function_sqlbody(p.oid), p.prosrc) FROM pg_proc p WHERE "+ours) {
		name, body, _ := strings.Cut(function, " ")
		bodies[name] += sqlComment.ReplaceAllString(body, "")
	}
	called := map[string]bool{}
	var follow func(text string)
	follow = func(text string) {
		for _, name := range qualifiedName.FindAllString(text, -1) {
			if !called[name] {
				called[name] = true
				follow(bodies[name])
			}
		}
	}
	for name, body := range bodies {
		if !strings.HasPrefix(name, "quorate.") {
			follow(body)
		}
	}
	for _, text := range callingSources(t) {
		follow(text)
	}
	for _, name := range calledByComputedName {
		if bodies[name] == "" {
			t.Errorf("calledByComputedName has %s, which does not exist", name)
		}
		follow(name)
	}
	for name := range bodies {
		if strings.HasPrefix(name, "quorate.") && !called[name] {
			t.Errorf("nothing calls %s: remove it, with a DROP FUNCTION for the databases that have it", name)
		}
	}
}

// callingSources returns the texts in which a chain of calls may begin.
func callingSources(t *testing.T) (texts []string) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	repository := os.DirFS(root)
	for _, top := range []string{"backup", "cmd", "replication", "sidecar", "snapshot", "tracing", "docs/reference/sql.md"} {
		err := fs.WalkDir(repository, top, func(name string, _ fs.DirEntry, err error) error {
			kind := path.Ext(name)
			if err != nil || name != top && kind != ".go" && kind != ".sql" || kind == "" || strings.HasSuffix(name, "_test.go") {
				return err
			}
			content, err := fs.ReadFile(repository, name)
			text := string(content)
			switch kind {
			case ".go":
				text = goComment.ReplaceAllString(text, "")
			case ".sql":
				text = notACall.ReplaceAllString(withoutBodies(sqlComment.ReplaceAllString(text, "")), "")
			}
			texts = append(texts, text)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return texts
}

// withoutBodies removes the bodies of functions that stand in dollar quotes.
func withoutBodies(sql string) string {
	var rest strings.Builder
	for {
		at := beginsBody.FindStringSubmatchIndex(sql)
		if at == nil {
			return rest.String() + sql
		}
		rest.WriteString(sql[:at[2]])
		_, sql, _ = strings.Cut(sql[at[3]:], sql[at[2]:at[3]])
	}
}
