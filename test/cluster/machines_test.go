package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	member "quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/test/child"
	"quorate/test/eventually"
)

// program is a command that runs beside a test, with its output in a file.
type program struct {
	cmd  *exec.Cmd
	log  string
	done chan struct{}
	err  error // after done
}

// launch starts a program, which is killed when the test t ends.
func launch(t testing.TB, log, stdin, path string, args ...string) *program {
	t.Helper()
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	p := &program{cmd: exec.Command(path, args...), log: log, done: make(chan struct{})}
	p.cmd.Stdin, p.cmd.Stdout, p.cmd.Stderr = strings.NewReader(stdin), out, out
	ended, err := child.Start(p.cmd)
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		p.err = <-ended
		close(p.done)
	}()
	t.Cleanup(p.kill)
	return p
}

func (p *program) kill() {
	_ = p.cmd.Process.Kill() // it may have ended
	<-p.done
}

func (p *program) output() string {
	text, _ := os.ReadFile(p.log) // launch has created it
	return string(text)
}

// await returns the first group of a pattern as soon as the output has it.
func (p *program) await(t testing.TB, pattern string) (found string) {
	t.Helper()
	eventually.NoError(t, 2*time.Minute, "output "+pattern, func(context.Context) error {
		match := regexp.MustCompile(pattern).FindStringSubmatch(p.output())
		if match == nil {
			return errors.New(p.output())
		}
		found = match[min(1, len(match)-1)]
		return nil
	})
	return found
}

// ends fails the test unless the program ends with a complaint, or successfully if that is empty.
func (p *program) ends(t testing.TB, complaint string) {
	t.Helper()
	select {
	case <-p.done:
	case <-time.After(2 * time.Minute):
		t.Fatalf("%v does not end:\n%s", p.cmd.Args, p.output())
	}
	if (p.err == nil) != (complaint == "") || !strings.Contains(p.output(), complaint) {
		t.Fatalf("%v: %v, want %q:\n%s", p.cmd.Args, p.err, complaint, p.output())
	}
}

// background starts paxosctl on this sandbox.
func (c *Cluster) background(args ...string) *program {
	log := filepath.Join(c.Dir, fmt.Sprintf("paxosctl-%d.log", time.Now().UnixNano()))
	return launch(c.t, log, "", filepath.Join(Binaries(c.t), "paxosctl"), append(args, "--dir", c.Dir)...)
}

// machine is a PostgreSQL server outside the sandbox, beside which quorate join sets up a sidecar.
type machine struct {
	*sandbox.RegionDescription
	t       testing.TB // that its sidecar ends with
	cluster *Cluster
	dir     string
	server  *postgres.Server // nil on a bare machine
	sidecar *program
}

// newMachine returns a machine that c.DSN knows by its name. Call it before clients run.
func (c *Cluster) newMachine(name string) *machine {
	c.t.Helper()
	server := postgrestest.Start(c.t, nil)
	conn := postgrestest.Connect(c.t, server, "postgres")
	postgrestest.Exec(c.t, conn, "CREATE DATABASE app", "ALTER ROLE postgres PASSWORD 'postgres'") // as in the sandbox
	conn.Close(context.Background())
	m := c.newBareMachine(name, "peer", "admin", "nats", "nats_cluster", "gateway", "gateway_read")
	m.server, m.Ports["postgres"] = server, server.Port
	return m
}

// newBareMachine returns a machine without PostgreSQL, which has a port for each purpose.
func (c *Cluster) newBareMachine(name string, purposes ...string) *machine {
	c.t.Helper()
	m := &machine{RegionDescription: &sandbox.RegionDescription{Name: name, Ports: map[string]int{}}, t: c.t, cluster: c, dir: filepath.Join(c.Dir, name)}
	err := os.Mkdir(m.dir, 0o755)
	for _, purpose := range purposes {
		if err == nil {
			m.Ports[purpose], err = ports.Free()
		}
	}
	if err != nil {
		c.t.Fatal(err)
	}
	c.desc.Regions = append(c.desc.Regions, m.RegionDescription)
	return m
}

// setUp starts quorate init or quorate join.
func (m *machine) setUp(t testing.TB, stdin string, args ...string) *program {
	listen := fmt.Sprintf("admin=%s,nats=%s,nats_cluster=%s,postgres=%s,postgres_read=%s",
		m.Address("admin"), m.Address("nats"), m.Address("nats_cluster"), m.Address("gateway"), m.Address("gateway_read"))
	log := filepath.Join(m.dir, fmt.Sprintf("%s-%d.log", args[0], time.Now().UnixNano()))
	return launch(t, log, stdin, Daemon(t), append(args, "--out", filepath.Join(m.dir, "region.yaml"), "--data-dir", filepath.Join(m.dir, "quorate"), "--dsn", m.DSN(), "--listen", listen)...)
}

func (m *machine) join(t testing.TB, token string) *program {
	return m.setUp(t, token+"\n", "join", "--token-file", "-")
}

// configure appends to region.yaml.
func (m *machine) configure(text string) {
	m.t.Helper()
	path := filepath.Join(m.dir, "region.yaml")
	file, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, append(file, text...), 0o600)
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *machine) start() {
	log := filepath.Join(m.dir, "quorate.log")
	m.cluster.watchJoining(m.Name, log)
	m.sidecar = launch(m.t, log, "", Daemon(m.t), "run", "--config", filepath.Join(m.dir, "region.yaml"))
}

// tokenFor returns the token that paxosctl member add or replace prints for a region.
func (p *program) tokenFor(t testing.TB, region string) string {
	t.Helper()
	return p.await(t, `on `+region+`, run within .*\n.*\n(qj1-\S+)\n`)
}

// add makes machines regions as an operator does, and returns when they vote.
func (c *Cluster) add(machines ...*machine) {
	c.t.Helper()
	args := []string{"member", "add", "--ca-dir", sandbox.CertificateDir(c.Dir)}
	for _, m := range machines {
		args = append(args, m.Name, "--peer", m.Address("peer"), "--nats-route", m.Address("nats_cluster"))
	}
	adding := c.background(args...)
	for _, m := range machines {
		m.join(c.t, adding.tokenFor(c.t, m.Name)).ends(c.t, "")
		m.start()
	}
	adding.ends(c.t, "")
}

// awaitSameRows is AwaitEqual for regions outside the sandbox too.
func (c *Cluster) awaitSameRows(regions ...string) {
	c.t.Helper()
	c.Eventually(2*time.Minute, "the same rows in "+fmt.Sprint(regions), func(ctx context.Context) error {
		var first string
		for i, region := range regions {
			conn, err := pgx.Connect(ctx, c.DSN(region))
			if err != nil {
				return err
			}
			content, err := Content(ctx, conn)
			conn.Close(ctx)
			if i == 0 {
				first = fmt.Sprint(content)
			}
			if err != nil || fmt.Sprint(content) != first {
				return fmt.Errorf("%s has %v, %s has %v: %v", regions[0], first, region, content, err)
			}
		}
		return nil
	})
}

// savedRecord reads the copy of the cluster record in a data_dir.
func savedRecord(dataDir string) (*config.Record, error) {
	id, err := member.LoadIdentity(dataDir)
	if err != nil {
		return nil, err
	}
	cfg := &config.Config{DataDir: dataDir}
	_, err = member.OpenDirectory(cfg, id)
	return cfg.Record(), err
}
