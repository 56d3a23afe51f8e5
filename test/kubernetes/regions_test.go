package kubernetes

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/site"
	"quorate/test/child"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

// Two databases, a witness and a gateway run from what the chart renders. One session goes through the gateway all the time.
func TestRenderedRegions(t *testing.T) {
	h := newHelm(t)
	bin, err := postgres.BinDir()
	must(t, err)
	out, err := exec.Command(filepath.Join(bin, "postgres"), "--version").Output()
	must(t, err)
	var major int
	_, err = fmt.Sscanf(string(out), "postgres (PostgreSQL) %d", &major)
	must(t, err)

	v := withRegion(0, values{"gateways": 1})
	v["postgres"] = values{"version": major}
	v["backup"] = values{"store": "/backups", "claim": "backups", "recipients": []string{recipient}}
	n := newNodes(t, h, v)
	r1, r2, gateway := n.members["r1"], n.members["r2"], n.members["r1-gateway-0"]

	t.Log("create")
	r1.start()
	eventually.NoError(t, hangsAfter, "liveness without a cluster", func(context.Context) error { return r1.probe(r1.Containers[0].Liveness) })
	n.awaitHook("r1", await) // it is ready, and waits for the others
	for _, m := range n.members {
		if m != r1 {
			m.start()
		}
	}
	n.awaitHook("r1", doctor)
	eventually.NoError(t, hangsAfter, "the gateway is ready", func(context.Context) error { return gateway.probe(gateway.Containers[0].Readiness) })
	leader, err := r1.paxosctl("leader")
	must(t, err)
	postgrestest.Exec(t, postgrestest.Connect(t, n.members[strings.TrimSpace(leader)].server, "app"),
		"CREATE ROLE shop LOGIN PASSWORD 'secret'", "CREATE TABLE orders (id int PRIMARY KEY)", "GRANT ALL ON orders TO shop")
	session := n.connect("r1", "quorate")
	postgrestest.Exec(t, session, "INSERT INTO orders VALUES (1)")

	t.Log("renew the certificates")
	before := r2.certificate()
	for _, m := range n.members {
		m.mount()
	}

	t.Log("transfer")
	for _, to := range []string{"r1", "r2"} {
		successor := cluster.Successor{Region: to}
		eventually.NoError(t, hangsAfter, to+" is ready to lead", func(context.Context) error {
			leader, err := r2.paxosctl("leader")
			if err != nil {
				return err
			}
			leader = strings.TrimSpace(leader)
			var view admin.ClusterStatus
			out, err := n.members[leader].paxosctl("status", "-o", "json")
			if err == nil {
				err = json.Unmarshal([]byte(out), &view)
			}
			if err != nil {
				return err
			}
			return successor.Unready(leader, view)
		})
		_, err := r2.paxosctl("leader", "transfer", "--to", to)
		must(t, err)
	}
	postgrestest.Exec(t, session, "INSERT INTO orders VALUES (2)")

	t.Log("change the superuser's password")
	old := r2.verifier()
	postgrestest.Exec(t, postgrestest.Connect(t, r2.server, "app"), "ALTER ROLE postgres PASSWORD 'rotated'")
	r1HasNewPassword := func(context.Context) error {
		if here, there := r1.verifier(), r2.verifier(); here != there || here == old {
			return fmt.Errorf("r1 has the verifier %q, and r2 has %q", here, there)
		}
		return nil
	}
	eventually.NoError(t, hangsAfter, "the follower has the new password", r1HasNewPassword)

	t.Log("check before an upgrade")
	for _, region := range []string{"r1", "r2", "r3"} {
		n.awaitHook(region, check)
	}
	refuses := func(r release, want string) {
		t.Helper()
		if err := n.hook("r2", r, check); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the Job: got %v, want %q", err, want)
		}
	}
	refuses(n.releases["r1"], "region r2, not r1")
	newer, err := h.render(v, "r2", fmt.Sprint("--set=postgres.version=", major+1))
	must(t, err)
	refuses(newer, "new major version")
	newer, err = h.render(v, "r2", fmt.Sprintf("--set=postgres.version=%d,postgres.upgradeFrom=%d", major+1, major))
	must(t, err)
	must(t, n.hook("r2", newer, check))

	t.Log("wait after an upgrade")
	n.awaitHook("r3", await)
	if err := n.hook("r2", newer, await, "--timeout=4s"); err == nil || !strings.Contains(err.Error(), "not been replaced") {
		t.Errorf("while the old pod answers: %v", err)
	}

	t.Log("the region that created the cluster loses its volumes")
	r1.destroy()
	postgrestest.Exec(t, session, "INSERT INTO orders VALUES (3)")
	refuses(n.releases["r2"], "writes could stop")
	eventually.NoError(t, hangsAfter, "the new certificate is shown", func(context.Context) error {
		if r2.certificate().Equal(before) {
			return errors.New("it is the old one")
		}
		return nil
	})
	r1.start()
	n.awaitHook("r2", check)
	n.awaitHook("r1", doctor)
	var rows int
	must(t, n.connect("r1", "quorate-read").QueryRow(t.Context(), "SELECT count(*) FROM orders").Scan(&rows))
	if rows != 3 {
		t.Errorf("the seeded region has %d of 3 rows", rows)
	}
	must(t, r1HasNewPassword(t.Context()))
	postgrestest.Exec(t, session, "INSERT INTO orders VALUES (4)")
}

// nodes stands in for the kubelets, Services and cert-manager of all regions.
type nodes struct {
	t        *testing.T
	programs string
	ca       *credentials.Authority
	claims   string // the directory of those that regions share
	releases map[string]release
	members  map[string]*process
}

// process is a pod. Its mounts are below root, and its ports are others on loopback.
type process struct {
	pod
	nodes   *nodes
	region  string
	release release
	root    string
	ports   map[int]int
	cfg     config.Config // as rendered; zero for a hook
	server  *postgres.Server
	sidecar *exec.Cmd
	ended   <-chan error
}

func newNodes(t *testing.T, h helm, v values) *nodes {
	ca, err := credentials.NewAuthority(t.TempDir(), v["cluster"].(string))
	must(t, err)
	n := &nodes{t: t, programs: cluster.Binaries(t), ca: ca, claims: t.TempDir(), releases: map[string]release{}, members: map[string]*process{}}
	for _, region := range regionsOf(v) {
		name := region["name"].(string)
		r, err := h.render(v, name)
		must(t, err)
		n.releases[name] = r
		for _, p := range r.pods() {
			if p.hook != "" {
				continue
			}
			m := &process{pod: p, nodes: n, region: name, release: r, ports: map[int]int{}}
			m.cfg, err = config.Parse(p.Name, []byte(r.file(p)))
			must(t, err)
			for _, port := range p.Containers[0].Ports {
				m.ports[port.Port], err = ports.Free()
				must(t, err)
			}
			n.members[m.cfg.Region] = m
		}
	}
	return n
}

// resolve returns the address of the first pod behind a port of a region's Service.
func (n *nodes) resolve(region, service string, port int) string {
	n.t.Helper()
	pods, target := n.releases[region].endpoints(service, port)
	for _, m := range n.members {
		if len(pods) > 0 && m.region == region && m.Name == pods[0].Name {
			return m.address(target)
		}
	}
	n.t.Fatalf("%s:%d leads nowhere in %s", service, port, region)
	return ""
}

func (p *process) address(port int) string { return fmt.Sprint("127.0.0.1:", p.ports[port]) }

var (
	absolutePath = regexp.MustCompile(`(?m)(: |=)(/\S+)$`)
	allAddresses = regexp.MustCompile(`0\.0\.0\.0:\d+`)
)

// localize changes the paths and addresses in a file or an argument to those of this machine.
func (p *process) localize(text string) string {
	text = absolutePath.ReplaceAllStringFunc(text, func(match string) string {
		before, path, _ := strings.Cut(match, "/")
		if claim := p.volumeOf("/" + path).Claim.Name; claim != "" {
			return before + filepath.Join(p.nodes.claims, claim)
		}
		return before + filepath.Join(p.root, path)
	})
	text = allAddresses.ReplaceAllStringFunc(text, func(address string) string { return p.address(portOf(address)) })
	for _, m := range p.nodes.members {
		peer := m.cfg.Own().Peer
		text = strings.ReplaceAll(text, " "+peer, " "+p.nodes.resolve(m.region, m.peerService(), portOf(peer)))
	}
	if p.server != nil {
		text = strings.ReplaceAll(text, "@127.0.0.1/", fmt.Sprintf("@127.0.0.1:%d/", p.server.Port))
	}
	return text
}

// mount makes the volumes of the first container. Each call issues new certificates, for new keys.
func (p *process) mount() {
	t := p.nodes.t
	for _, m := range p.Containers[0].Mounts {
		dir, v := filepath.Join(p.root, m.Path), p.volumeOf(m.Path)
		must(t, os.MkdirAll(dir, 0o755))
		files := map[string]string{}
		switch {
		case v.Claim.Name != "":
			must(t, os.MkdirAll(filepath.Join(p.nodes.claims, v.Claim.Name), 0o755))
		case v.ConfigMap.Name != "":
			for name, text := range p.release.named("ConfigMap", v.ConfigMap.Name).Data {
				files[name] = p.localize(text)
			}
			project(t, dir, files)
		case v.Secret.Name != "":
			project(t, dir, p.nodes.issue(p.release.named("Certificate", v.Secret.Name)))
		}
	}
}

// issue returns the files of a Certificate's Secret.
func (n *nodes) issue(certificate object) map[string]string {
	uri, err := url.Parse(certificate.Spec.URIs[0])
	must(n.t, err)
	holder, err := credentials.ParseIdentity(uri)
	must(n.t, err)
	files, err := n.ca.Issue(n.t.TempDir(), "tls", holder, certificate.Spec.DNSNames, 90*24*time.Hour)
	must(n.t, err)
	return map[string]string{"ca.crt": string(read(n.t, n.ca.CA())), "tls.crt": string(read(n.t, files.Cert)), "tls.key": string(read(n.t, files.Key))}
}

// project writes files as the kubelet does: each is a link through ..data, and that link is replaced.
func project(t *testing.T, dir string, files map[string]string) {
	version, err := os.MkdirTemp(dir, "..version")
	must(t, err)
	for name, text := range files {
		must(t, os.WriteFile(filepath.Join(version, name), []byte(text), 0o440))
		if err := os.Symlink("..data/"+name, filepath.Join(dir, name)); !errors.Is(err, os.ErrExist) {
			must(t, err)
		}
	}
	old, _ := os.Readlink(filepath.Join(dir, "..data"))
	must(t, os.Symlink(filepath.Base(version), filepath.Join(dir, "..next")))
	must(t, os.Rename(filepath.Join(dir, "..next"), filepath.Join(dir, "..data")))
	if old != "" {
		must(t, os.RemoveAll(filepath.Join(dir, old)))
	}
}

func (p *process) command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(p.nodes.programs, program))
	for _, arg := range args {
		cmd.Args = append(cmd.Args, p.localize(arg))
	}
	cmd.Dir = p.root
	return cmd
}

// start runs a member's containers on new volumes.
func (p *process) start() {
	t := p.nodes.t
	p.root = t.TempDir()
	for _, c := range p.Containers[1:] {
		settings := map[string]string{}
		for _, arg := range c.settings() {
			name, value, _ := strings.Cut(strings.TrimPrefix(arg, "--"), "=")
			settings[name] = value
		}
		p.server = postgrestest.Start(t, settings)
		for _, e := range c.Env {
			if e.Name == "POSTGRES_DB" {
				postgrestest.Exec(t, postgrestest.Connect(t, p.server, "postgres"), "CREATE DATABASE "+e.Value)
			}
		}
	}
	p.mount()
	log, err := os.Create(filepath.Join(p.root, "log"))
	must(t, err)
	defer log.Close()
	sidecar := p.command("quorate", p.arguments()...)
	sidecar.Stderr = log
	sidecar.Env = append(os.Environ(), site.PodVariable+"="+p.Name, site.RevisionVariable+"="+p.Annotations["quorate/revision"])
	ended, err := child.Start(sidecar)
	must(t, err)
	p.sidecar, p.ended = sidecar, ended
	t.Cleanup(func() {
		if sidecar.Process.Kill() == nil {
			<-ended
		}
		if t.Failed() {
			t.Logf("the log of %s:\n%s", p.cfg.Region, read(t, log.Name()))
		}
	})
}

// destroy ends a member's containers as the loss of its node would.
func (p *process) destroy() {
	t := p.nodes.t
	must(t, p.sidecar.Process.Kill())
	<-p.ended
	must(t, p.server.Stop(t.Context(), syscall.SIGQUIT))
}

func (p *process) probe(q *probe) error {
	client := http.Client{Timeout: 5 * time.Second}
	reply, err := client.Get("http://" + p.address(p.port(q.Get.Port)) + q.Get.Path)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	if body, _ := io.ReadAll(reply.Body); reply.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", reply.Status, body)
	}
	return nil
}

func output(cmd *exec.Cmd) (string, error) {
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, out)
	}
	return string(out), err
}

// paxosctl runs in a member's pod, with the member's certificate.
func (p *process) paxosctl(args ...string) (string, error) {
	return output(p.command("paxosctl", append(args, "--addr="+p.cfg.Listen.Admin, "--cert="+p.cfg.TLS.Cert)...))
}

// hook runs a hook of some release in a region.
func (n *nodes) hook(region string, r release, name string, more ...string) error {
	for _, hook := range r.pods() {
		if hook.Name != name {
			continue
		}
		p := &process{pod: hook, nodes: n, region: region, release: r, root: n.t.TempDir()}
		p.mount()
		service, _, _ := net.SplitHostPort(p.flag("addr"))
		args := append(p.arguments(), more...)
		for i := range args {
			args[i] = strings.Replace(args[i], p.flag("addr"), n.resolve(region, service, portOf(p.flag("addr"))), 1)
		}
		_, err := output(p.command(p.Containers[0].Command[0], args...))
		return err
	}
	return errors.New("there is no such hook")
}

func (n *nodes) awaitHook(region, name string) {
	n.t.Helper()
	eventually.NoError(n.t, hangsAfter, "hook "+name+" in "+region, func(context.Context) error { return n.hook(region, n.releases[region], name) })
}

// connect connects as an application in a region does, with sslmode=verify-full.
func (n *nodes) connect(region, service string) *pgx.Conn {
	n.t.Helper()
	return n.connectAt(n.resolve(region, service, 5432), service)
}

func (n *nodes) connectAt(address, name string) (conn *pgx.Conn) {
	n.t.Helper()
	cfg, err := pgx.ParseConfig("postgres://shop:secret@" + address + "/app?sslmode=verify-full&sslrootcert=" + url.QueryEscape(n.ca.CA()))
	must(n.t, err)
	cfg.TLSConfig.ServerName = name
	eventually.NoError(n.t, hangsAfter, "connect to "+name, func(context.Context) (err error) { conn, err = pgx.ConnectConfig(n.t.Context(), cfg); return err })
	n.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// certificate returns the one that a member shows to applications.
func (p *process) certificate() *x509.Certificate {
	conn := p.nodes.connectAt(p.address(p.port("postgres")), "quorate")
	defer conn.Close(context.Background())
	return conn.PgConn().Conn().(*tls.Conn).ConnectionState().PeerCertificates[0]
}

// verifier returns what a member's server has stored of the superuser's password.
func (p *process) verifier() (stored string) {
	t := p.nodes.t
	conn := postgrestest.Connect(t, p.server, "postgres")
	defer conn.Close(context.Background())
	must(t, conn.QueryRow(t.Context(), "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = 'postgres'").Scan(&stored))
	return stored
}
