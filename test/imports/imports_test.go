package imports

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"quorate/test/checkout"
)

// A rule forbids imports to the packages in some directories, and below them. Each forbidden
// import path stands for the paths below it too.
type rule struct {
	dirs      []string
	forbidden []string
	why       string
}

// TestCoreImportsNoIO in paxosgroup and TestDecisionsArePure in test/sim are stricter for the
// packages that the simulators run.
var rules = []rule{
	{
		[]string{"backup", "paxosgroup", "replication", "sidecar", "snapshot", "tracing"},
		[]string{"quorate/cmd", "quorate/deploy", "quorate/test"},
		"programs, the sandbox and tests build on the product's packages",
	},
	{
		[]string{"backup", "paxosgroup", "replication", "snapshot", "tracing"},
		[]string{"quorate/sidecar"},
		"the sidecar builds on these packages",
	},
	{
		[]string{"replication", "snapshot"},
		[]string{"quorate/backup", "quorate/paxosgroup", "quorate/tracing"},
		"the packages that work with PostgreSQL know nothing of consensus or of the archive",
	},
	{
		[]string{"replication"},
		[]string{"quorate/snapshot"},
		"snapshot builds on replication",
	},
	{
		[]string{"paxosgroup"},
		[]string{"quorate/backup", "quorate/replication", "quorate/snapshot", "quorate/tracing", "github.com/jackc"},
		"consensus knows nothing of PostgreSQL",
	},
	{
		[]string{"tick"},
		[]string{"quorate"},
		"every other package may wait for the tick",
	},
	{
		[]string{"sidecar/status/fanout"},
		[]string{"quorate/sidecar", "google.golang.org/grpc"},
		"every package of the sidecar may ask the regions, in whatever way",
	},
	{
		[]string{"sidecar/shard"},
		[]string{"quorate/sidecar/region", "quorate/sidecar/status/admin/adminserver"},
		"a shard sees its region through interfaces, and needs only the types of package admin",
	},
	{
		[]string{"sidecar/gateway/localserver"},
		[]string{"quorate/sidecar/gateway/flow", "quorate/sidecar/gateway/notify", "quorate/sidecar/host/credentials"},
		"the server's side knows nothing of a client's session or connection",
	},
	{
		[]string{"sidecar/gateway/state"},
		[]string{"quorate/sidecar/gateway/flow", "quorate/sidecar/gateway/localserver", "quorate/sidecar/gateway/notify", "quorate/sidecar/shard/verdict"},
		"the state of a session knows nothing of when the session moves, or of its client",
	},
	{
		[]string{"sidecar/gateway/routing"},
		[]string{"quorate/sidecar/gateway/localserver", "quorate/sidecar/gateway/earlycommit", "quorate/sidecar/gateway/flow",
			"quorate/sidecar/gateway/notify", "quorate/sidecar/gateway/tracker", "quorate/sidecar/postgres/pgserver"},
		"routing sees this region's server through an interface, and knows nothing of what a session does",
	},
	{
		[]string{"sidecar/gateway/flow", "sidecar/gateway/tracker", "sidecar/cluster/ledger", "sidecar/status/liveness", "sidecar/cluster/placement", "sidecar/cluster/role", "sidecar/cluster/succession"},
		[]string{"io", "log", "net", "os", "syscall", "golang.org/x/sys", "github.com/jackc/pgx", "google.golang.org/grpc"},
		"these packages only decide, and do no I/O",
	},
}

func TestImportsPointOneWay(t *testing.T) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range rules {
		for _, dir := range r.dirs {
			files := importsByFile(t, os.DirFS(root), dir)
			if len(files) == 0 {
				t.Errorf("%s has no Go files: correct the rule", dir)
			}
			for file, imports := range files {
				for _, imported := range imports {
					if slices.ContainsFunc(r.forbidden, func(p string) bool { return strings.HasPrefix(imported+"/", p+"/") }) {
						t.Errorf("%s must not import %s: %s", file, imported, r.why)
					}
				}
			}
		}
	}
}

// importsByFile returns the imports of the product's Go files in a directory and below it. It
// leaves out tests and the packages that help them, whose names end in "test".
func importsByFile(t *testing.T, sources fs.FS, dir string) map[string][]string {
	t.Helper()
	files := make(map[string][]string)
	err := fs.WalkDir(sources, dir, func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") || strings.HasSuffix(path.Dir(name), "test") {
			return err
		}
		text, err := fs.ReadFile(sources, name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.ImportsOnly)
		if err != nil {
			return err
		}
		var imports []string
		for _, i := range file.Imports {
			imports = append(imports, strings.Trim(i.Path.Value, `"`))
		}
		files[name] = imports
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}
