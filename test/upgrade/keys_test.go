package upgrade

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/ports"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

// A cluster has neither TLS nor a decision on pg_hba.conf. The new program refuses such a region.yaml before it changes
// anything. Each way on is an edit of that one file: r1 gets certificates, r2 leaves everything open, and r3 enforces.
func TestOpenClusterMustDecide(t *testing.T) {
	for _, tc := range []struct {
		name   string
		from   release
		record bool
	}{
		{name: "0.9 with a record", from: release09, record: true},
		{name: "0.9 without a record", from: release09},
		{name: "0.8 with a record", from: release08, record: true},
		{name: "0.1 without a record", from: release01},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var flags []string
			if tc.from.since(release02) {
				flags = append(flags, "--tls=false")
			}
			ctx, r := found(t, tc.from, flags...)
			if tc.from.since(release09) { // Its sandbox enforces.
				for _, region := range r.Names {
					r.editFile(region, func(file map[string]any) { delete(file, "enforce_pg_hba") })
					r.restart(ctx, region)
					r.awaitState(region, admin.StateFollowing, admin.StateLeading)
				}
			}
			if tc.record {
				r.prepare("cluster", "adopt")
			}
			insecure := map[string]any{"insecure": true}
			keys := map[string]map[string]any{
				"r1": {"enforce_pg_hba": true, "tls": r.certify("r1")},
				"r2": {"enforce_pg_hba": false, "tls": insecure},
				"r3": {"enforce_pg_hba": true, "tls": insecure},
			}
			readPorts := map[string]string{} // There a region applies its own rules.
			order := []string{"r3", "r2", "r1"}
			for _, region := range order {
				r.stop(region)
			}
			for _, region := range order {
				r.refusesFile(ctx, region, "enforce_pg_hba", "tls.insecure")
				readPorts[region] = freeAddress(t) // The first release had no gateway.
				r.installWith(region, func(file map[string]any) {
					maps.Copy(file, keys[region])
					file["listen"].(map[string]any)["postgres_read"] = readPorts[region]
				})
				r.start(ctx, region)
			}
			r.exec("CREATE ROLE shop LOGIN PASSWORD 'shop'")
			for _, region := range order {
				r.awaitState(region, admin.StateFollowing, admin.StateLeading)
				r.Eventually(time.Minute, "a login from the own machine in "+region, func(ctx context.Context) error { return logIn(ctx, readPorts[region], "127.0.0.1") })
				enforces := keys[region]["enforce_pg_hba"] == true
				if err := logIn(ctx, readPorts[region], "127.0.0.2"); enforces && !pgserver.IsCode(err, "28000") || !enforces && err != nil {
					t.Errorf("%s, with enforce_pg_hba: %t, answers a client without a line with %v", region, enforces, err)
				}
			}
			r.Eventually(time.Minute, "the note in the HEALTH of r2", func(context.Context) error {
				if health := r.Region("r2").Health; !strings.Contains(health, "enforce_pg_hba is off") {
					return errors.New(health)
				}
				return nil
			})
		})
	}
}

// freeAddress returns an address on loopback that no sandbox uses.
func freeAddress(t *testing.T) string {
	t.Helper()
	port, err := ports.Free()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", port)
}

// certify returns a section tls with which a region can work beside others that have no certificates yet.
func (r *upgrading) certify(region string) map[string]any {
	r.t.Helper()
	dir := filepath.Join(r.Dir, "certificates")
	ca, err := credentials.NewAuthority(dir, "demo")
	if err == nil {
		_, err = ca.Issue(dir, region, credentials.Identity{Region: region}, []string{"127.0.0.1"}, 365*24*time.Hour)
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return map[string]any{"ca": filepath.Join(dir, "ca.crt"), "cert": filepath.Join(dir, region+".crt"), "key": filepath.Join(dir, region+".key"), "allow_plain": true}
}

// refusesFile runs this tree's daemon in a stopped region. It must name the missing keys, and leave data_dir as it is.
func (r *upgrading) refusesFile(ctx context.Context, region string, missing ...string) {
	r.t.Helper()
	const exitConfiguration = 2
	before := r.filesOf(region)
	cmd := exec.CommandContext(ctx, cluster.Daemon(r.t), "run", "--config", r.regionFile(region))
	out, err := cmd.CombinedOutput()
	for _, key := range missing {
		if cmd.ProcessState.ExitCode() != exitConfiguration || !strings.Contains(string(out), key) {
			r.t.Errorf("%s starts without %s: %v: %s", region, key, err, out)
		}
	}
	if !maps.Equal(before, r.filesOf(region)) {
		r.t.Errorf("the refusal has changed the data_dir of %s", region)
	}
}

// filesOf returns the digests of the files in a region's data_dir.
func (r *upgrading) filesOf(region string) map[string][sha256.Size]byte {
	r.t.Helper()
	digests := map[string][sha256.Size]byte{}
	err := filepath.WalkDir(filepath.Join(r.Dir, region, "quorate"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		digests[path] = sha256.Sum256(content)
		return err
	})
	if err != nil {
		r.t.Fatal(err)
	}
	return digests
}

// logIn connects as the role shop from an address on loopback.
func logIn(ctx context.Context, address, from string) error {
	cfg, err := pgx.ParseConfig(fmt.Sprintf("postgres://shop:shop@%s/app?sslmode=disable", address))
	if err != nil {
		return err
	}
	cfg.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}
