package jaeger

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"quorate/deploy/sandbox/ports"
)

// uiVersion is the release of Jaeger that conda-forge has. That release does not receive OTLP, but its UI works with the
// Jaeger that this package builds.
const uiVersion = "1.31.0"

// uiWithin bounds the download and the copy of the UI.
const uiWithin = 5 * time.Minute

// webUI returns a directory with the files of Jaeger's UI, fetching them into the user's cache directory the first time.
func webUI(ctx context.Context, progress func(string)) (string, error) {
	dir, found, err := cached("jaeger-ui-" + uiVersion)
	if found || err != nil {
		return dir, err
	}
	if _, err := exec.LookPath("micromamba"); err != nil {
		return "", errors.New("micromamba, which would fetch it from conda-forge, is not on the PATH")
	}
	progress("fetching Jaeger's web UI from conda-forge")
	ctx, cancel := context.WithTimeout(ctx, uiWithin)
	defer cancel()
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	work, err := os.MkdirTemp(filepath.Dir(dir), "jaeger-ui-fetching-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(work)
	installed, copied := filepath.Join(work, "package"), filepath.Join(work, "ui")
	install := exec.CommandContext(ctx, "micromamba", "create", "--yes", "--quiet", "--prefix", installed, "--override-channels", "--channel", "conda-forge", "jaeger-query="+uiVersion)
	if out, err := install.CombinedOutput(); err != nil {
		return "", fmt.Errorf("micromamba: %w: %s", err, bytes.TrimSpace(out))
	}
	if err := copyUI(ctx, filepath.Join(installed, "bin", "jaeger-query"), copied); err != nil {
		return "", fmt.Errorf("copy the UI out of jaeger-query: %w", err)
	}
	if err := os.Rename(copied, dir); err != nil && !errors.Is(err, os.ErrExist) { // another sandbox may have been faster
		return "", err
	}
	return dir, nil
}

// copyUI runs a jaeger-query for as long as it takes to copy the UI, which is embedded in that program, into dir.
func copyUI(ctx context.Context, program, dir string) error {
	var addresses [2]string
	for i := range addresses {
		port, err := ports.Free()
		if err != nil {
			return err
		}
		addresses[i] = fmt.Sprint("127.0.0.1:", port)
	}
	query := exec.Command(program, "--query.http-server.host-port="+addresses[0], "--query.grpc-server.host-port="+addresses[1], "--admin.http.host-port=127.0.0.1:0")
	query.Env = []string{"SPAN_STORAGE_TYPE=memory", "JAEGER_DISABLED=true"} // the second keeps it from tracing itself
	if err := query.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- query.Wait(); close(ended) }()
	defer func() { _ = query.Process.Kill(); <-ended }() // Kill fails only if it has ended
	site := "http://" + addresses[0]
	for !HasUI(ctx, site) {
		select {
		case err := <-ended:
			return fmt.Errorf("it ended: %v", err)
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(50 * time.Millisecond):
		}
	}
	if err := copyFiles(ctx, site, "static/", dir); err != nil {
		return err
	}
	return copyFiles(ctx, site, "index.html", dir)
}

// listed matches an entry in the listing of a directory. Files are listed as they are stored, compressed, and served without that suffix.
var listed = regexp.MustCompile(`<a href="(\w[\w.~-]*?/?)(?:\.gz)?">`)

// copyFiles copies a file of a site or, if its path ends with a slash, a directory. It leaves out source maps.
func copyFiles(ctx context.Context, site, path, dir string) error {
	content, err := get(ctx, site+"/"+path)
	if err != nil {
		return err
	}
	if !strings.HasSuffix(path, "/") {
		return os.WriteFile(filepath.Join(dir, path), content, 0o644)
	}
	if err := os.MkdirAll(filepath.Join(dir, path), 0o755); err != nil {
		return err
	}
	for _, entry := range listed.FindAllStringSubmatch(string(content), -1) {
		if strings.HasSuffix(entry[1], ".map") {
			continue
		}
		if err := copyFiles(ctx, site, path+entry[1], dir); err != nil {
			return err
		}
	}
	return nil
}

// HasUI reports whether the Jaeger at a URL serves its UI. One that was built without it serves a placeholder.
func HasUI(ctx context.Context, url string) bool {
	page, err := get(ctx, url)
	return err == nil && bytes.Contains(page, []byte(`id="jaeger-ui-root"`))
}

// direct uses no proxy, and leaves no connection open.
var direct = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

func get(ctx context.Context, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := direct.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", url, response.Status)
	}
	return io.ReadAll(response.Body)
}
