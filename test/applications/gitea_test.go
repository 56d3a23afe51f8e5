package applications

import (
	"archive/zip"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"quorate/test/child"
)

// gitea hosts a repository. Its users open issues.
type gitea struct {
	site
	api api
}

const (
	giteaConfig = `WORK_PATH = %s
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = %d
DOMAIN = 127.0.0.1
DISABLE_SSH = true
OFFLINE_MODE = true
[cron.update_checker]
ENABLED = false
[security]
INSTALL_LOCK = true
[repository]
ROOT = repositories
[database]
DB_TYPE = postgres
HOST = 127.0.0.1:%s
NAME = %[4]s
USER = %[4]s
PASSWD = %s
`
	// The guide names the locale en_US.UTF-8, which not every machine has.
	giteaDatabase = "--template template0 --encoding UTF8 --lc-collate C.UTF-8 --lc-ctype C.UTF-8"
	repository    = "/api/v1/repos/ada/notes"
)

func (g *gitea) program() string { return filepath.Join(g.programs, "gitea/bin/gitea") }

func (g *gitea) gitea(t *testing.T, args ...string) string {
	t.Helper()
	return g.run(t, g.program(), append([]string{"--config", g.file("app.ini")}, args...)...)
}

func (g *gitea) install(t *testing.T) {
	g.account = child.Unprivileged(t).Credential
	g.own(t)
	g.api = api{port: freePort(t), header: "Authorization"}
	g.write(t, "app.ini", giteaConfig, g.dir, g.api.port, g.port, g.role, password)
	g.gitea(t, "migrate")
	g.gitea(t, "admin", "user", "create", "--admin", "--username", "ada", "--email", "ada@example.com", "--random-password", "--must-change-password=false")
	g.api.token = "token " + g.gitea(t, "admin", "user", "generate-access-token", "--username", "ada", "--scopes", "all", "--raw")
	g.start(t)
	if err := g.api.call(t.Context(), http.MethodPost, "/api/v1/user/repos", object{"name": "notes", "auto_init": true, "readme": "Default"}, nil); err != nil {
		t.Fatal(err)
	}
}

// own gives the site's files to Gitea's account.
func (g *gitea) own(t *testing.T) {
	if g.account == nil {
		return
	}
	err := filepath.WalkDir(g.dir, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Lchown(path, int(g.account.Uid), int(g.account.Gid)))
	})
	if err != nil {
		t.Fatal(err)
	}
}

func (g *gitea) start(t *testing.T) {
	g.serve(t, g.program(), "--config", g.file("app.ini"), "web")
	g.api.await(t, "/api/v1/user")
}

func (g *gitea) request(ctx context.Context, n int) error {
	return g.api.call(ctx, http.MethodPost, repository+"/issues", object{"title": fmt.Sprint(n)}, nil)
}

func (g *gitea) shown(ctx context.Context) (titles []string, _ error) {
	if err := g.api.call(ctx, http.MethodGet, repository+"/raw/README.md", nil, nil); err != nil {
		return nil, fmt.Errorf("read the README: %w", err)
	}
	for page := 1; ; page++ {
		var issues []struct{ Title string }
		if err := g.api.call(ctx, http.MethodGet, fmt.Sprint(repository, "/issues?limit=50&page=", page), nil, &issues); err != nil || len(issues) == 0 {
			return titles, err
		}
		for _, issue := range issues {
			titles = append(titles, issue.Title)
		}
	}
}

// backUp follows Gitea's guide: gitea dump for the files, and pg_dump of the whole database. It then
// destroys the repositories and the database.
func (g *gitea) backUp(t *testing.T) {
	g.gitea(t, "dump", "--file", "backup.zip", "--tempdir", g.dir)
	g.site.backUp(t)
	if err := os.RemoveAll(g.file("repositories")); err != nil {
		t.Fatal(err)
	}
}

func (g *gitea) restore(t *testing.T) {
	archive, err := zip.OpenReader(g.file("backup.zip"))
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	repositories, err := fs.Sub(archive, "repos")
	if err == nil {
		err = os.CopyFS(g.file("repositories"), repositories)
	}
	if err != nil {
		t.Fatal(err)
	}
	g.own(t)
	g.site.restore(t)
}
