package config

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

var rewrite = flag.Bool("rewrite", false, "write docs/reference/configuration.md from the comments of config.go")

const referencePath = "../../../docs/reference/configuration.md"

// TestReference compares docs/reference/configuration.md with the comments and defaults here.
func TestReference(t *testing.T) {
	want := reference(t)
	if *rewrite {
		if err := os.WriteFile(referencePath, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(referencePath)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s is not what config.go says; run: go test ./sidecar/host/config -run TestReference -rewrite", referencePath)
	}
	for _, key := range keys(reflect.TypeFor[Config](), "") {
		if !strings.Contains(string(got), "`"+key+"`") {
			t.Errorf("%s does not describe %s", referencePath, key)
		}
	}
}

// keys lists every setting, without the sections.
func keys(t reflect.Type, section string) []string {
	var all []string
	for field := range t.Fields() {
		if !field.IsExported() {
			continue
		}
		name, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		key := joinKey(section, name)
		switch ft := field.Type; ft.Kind() {
		case reflect.Struct:
			all = append(all, keys(ft, key)...)
		case reflect.Slice:
			if ft.Elem().Kind() != reflect.Struct {
				all = append(all, key)
				continue
			}
			all = append(all, keys(ft.Elem(), key+"[]")...)
		default:
			all = append(all, key)
		}
	}
	return all
}

func reference(t *testing.T) string {
	comments := commentsOf(t, "config.go")
	var b strings.Builder
	b.WriteString(`# Configuration

All settings of ` + "`region.yaml`" + `, generated from the program's source. ` + "`quorate run --config FILE`" + ` reads the
file when it starts, and refuses unknown keys. Write durations as ` + "`100ms`, `2s`, `24h`" + `, and sizes as ` + "`64MiB`, `1GB`" + ` or a
number of bytes.

` + "`quorate check --config FILE`" + ` finds what a start would refuse, in the file and in the certificates and directories that it names,
and changes nothing. Run it before each restart, as the user of the sidecar.

In a cluster with a [record](../guides/members.md), as ` + "`quorate init`" + ` makes one, the regions and the
[shared settings](../guides/members.md#change-shared-settings) are changed with ` + "`paxosctl`" + `. Their values in the file do not count there.

The minimum:

` + "```yaml" + `
` + minimal + "tls: {ca: /etc/quorate/ca.crt, cert: /etc/quorate/r1.crt, key: /etc/quorate/r1.key}\n```\n")
	var tuned strings.Builder
	section(&b, &tuned, comments, "", "Config", reflect.ValueOf(Default()))
	b.WriteString("\n## Tuning\n\nFew clusters need other values for these settings.\n\n" + tableHead + tuned.String())
	return b.String()
}

const tableHead = "| setting | default | |\n|---|---|---|\n"

// tuning lists the settings that the page shows under a heading of their own, at its end.
var tuning = []string{
	"peer_compression", "postgres.application_name", "consensus.heartbeat_interval", "consensus.election_timeout_min",
	"consensus.election_round_trips", "consensus.clock_drift_ppm_max", "consensus.window_slots_max", "consensus.window_bytes_max",
	"log.segment_bytes", "log.keep_bytes", "capture.fragment_bytes_max", "capture.streaming", "replay.batch_bytes_max",
	"replay.lock_timeout", "snapshot.parallel",
}

// section describes a struct in b, and the settings for tuning in tuned.
func section(b, tuned *strings.Builder, comments map[string]string, prefix, typeName string, v reflect.Value) {
	type nested struct {
		prefix, typeName string
		value            reflect.Value
	}
	var below []nested
	title := strings.TrimSuffix(prefix, "[]")
	if title == "" {
		b.WriteString("\n## The region\n\n")
	} else {
		fmt.Fprintf(b, "\n## %s\n\n%s\n\n", title, comments[typeName])
	}
	b.WriteString(tableHead)
	for i := range v.NumField() {
		f := v.Type().Field(i)
		if !f.IsExported() {
			continue
		}
		name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		key := joinKey(prefix, name)
		switch f.Type.Kind() {
		case reflect.Struct:
			below = append(below, nested{key, f.Type.Name(), v.Field(i)})
		case reflect.Slice:
			if f.Type.Elem().Kind() != reflect.Struct {
				fmt.Fprintf(b, "| `%s` | %s | %s |\n", key, defaultText(key, v.Field(i)), comments[typeName+"."+f.Name])
				continue
			}
			below = append(below, nested{key + "[]", f.Type.Elem().Name(), reflect.Zero(f.Type.Elem())})
		default:
			table := b
			if slices.Contains(tuning, key) {
				table = tuned
			}
			fmt.Fprintf(table, "| `%s` | %s | %s |\n", key, defaultText(key, v.Field(i)), comments[typeName+"."+f.Name])
		}
	}
	for _, n := range below {
		section(b, tuned, comments, n.prefix, n.typeName, n.value)
	}
}

func defaultText(key string, v reflect.Value) string {
	if v.Kind() == reflect.Pointer {
		return "`true`"
	}
	if key == "gateway.keep_sessions" {
		return "`" + string(KeepSafe) + "`"
	}
	if key == "gateway.failover_error" {
		return "`" + string(FailoverConnection) + "`"
	}
	if key == "regions[].kind" {
		return "`" + KindVoter + "`"
	}
	if key == "postgres.scratch_databases" {
		return "`" + strings.Join(Postgres{}.Scratch(), "`, `") + "`"
	}
	if v.Kind() == reflect.Slice {
		return "none"
	}
	switch value := v.Interface().(type) {
	case string:
		if value == "" {
			return "none"
		}
	case time.Duration:
		if value > 0 && value%time.Hour == 0 {
			return fmt.Sprintf("`%dh`", value/time.Hour)
		}
	}
	return fmt.Sprintf("`%v`", v.Interface())
}

// commentsOf maps "Type" and "Type.Field" to their comments, each on one line and
// without the Go name at the beginning.
func commentsOf(t *testing.T, file string) map[string]string {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	plain := func(name string, group *ast.CommentGroup) string {
		text := strings.Join(strings.Fields(group.Text()), " ")
		for _, lead := range []string{name + " is ", name + " are ", name + " "} {
			if rest, ok := strings.CutPrefix(text, lead); ok {
				text = rest
				break
			}
		}
		if text == "" {
			return ""
		}
		return strings.ReplaceAll(strings.ToUpper(text[:1])+text[1:], "|", `\|`)
	}
	comments := map[string]string{}
	for _, declaration := range parsed.Decls {
		general, ok := declaration.(*ast.GenDecl)
		if !ok || general.Tok != token.TYPE {
			continue
		}
		for _, spec := range general.Specs {
			typeSpec := spec.(*ast.TypeSpec)
			structType, ok := typeSpec.Type.(*ast.StructType)
			if !ok {
				continue
			}
			comments[typeSpec.Name.Name] = plain(typeSpec.Name.Name, general.Doc)
			for _, f := range structType.Fields.List {
				if !f.Names[0].IsExported() {
					continue
				}
				comment := plain(f.Names[0].Name, f.Doc)
				if _, nested := f.Type.(*ast.Ident); nested && comment == "" && ast.IsExported(f.Type.(*ast.Ident).Name) {
					continue // a section: its type is described
				}
				if comment == "" {
					t.Errorf("%s: setting %s.%s has no comment", file, typeSpec.Name.Name, f.Names[0].Name)
				}
				comments[typeSpec.Name.Name+"."+f.Names[0].Name] = comment
			}
		}
	}
	return comments
}
