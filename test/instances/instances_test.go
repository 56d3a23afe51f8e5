package instances

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/site"
	"quorate/test/child"
	"quorate/test/cluster"
	"quorate/test/eventually"
)

const (
	exitUsage    = 2
	exitFindings = 8
	within       = 2 * time.Minute
)

func TestSecondClusterOnTheSameMachine(t *testing.T) {
	bin := cluster.Binaries(t)
	db1, db2 := machine{t, bin, t.TempDir()}, machine{t, bin, t.TempDir()}
	usualServer, shopServer, shopServer2 := serverWithApp(t), serverWithApp(t), serverWithApp(t)
	usualPort, shopPort, shopPort2 := freeBlock(t), freeBlock(t), freeBlock(t)
	usualFile, shopFile := db1.root+"/etc/quorate/region.yaml", db1.root+"/etc/quorate-instances/shop/region.yaml"
	usualCA, shopCA := filepath.Join(t.TempDir(), "ca"), filepath.Join(t.TempDir(), "ca")

	db1.expect(0, "", fmt.Sprintf("quorate init --region r1 --peer r1=%s --dsn %s --out %s --ca-dir %s --listen admin=%s,nats=%s,nats_cluster=%s,postgres=%s,postgres_read=%s",
		at(usualPort), usualServer.DSN("app"), usualFile, usualCA, at(usualPort+1), at(usualPort+2), at(usualPort+3), at(usualPort+4), at(usualPort+5)))
	initShop := func(port int, dsn string) string {
		return fmt.Sprintf("quorate init --instance shop --region r1 --peer r1=%s --dsn %s --out %s --ca-dir %s", at(port), dsn, shopFile, shopCA)
	}

	t.Log("an instance takes nothing from a sidecar that does not run yet")
	const theirs = "the sidecar without an instance name"
	db1.expect(exitUsage, "has the port of listen.admin of "+theirs, initShop(usualPort+1, shopServer.DSN("app")))
	db1.expect(exitUsage, "belongs to "+theirs, initShop(shopPort, usualServer.DSN("app")))
	db1.expect(exitUsage, "belongs to "+theirs, initShop(shopPort, fmt.Sprintf("postgres://postgres@/other?host=%s&port=%d", usualServer.SocketDir(), usualServer.Port)))
	db1.expect(exitUsage, "overlaps one of "+theirs, initShop(shopPort, shopServer.DSN("app"))+" --data-dir "+db1.root+"/var/lib/quorate/shop")
	stranger, err := net.Listen("tcp", at(shopPort+4))
	if err != nil {
		t.Fatal(err)
	}
	db1.expect(exitUsage, "another program listens at "+at(shopPort+4), initShop(shopPort, shopServer.DSN("app")))
	stranger.Close()
	if _, err := os.Stat(filepath.Dir(shopFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a refused command has made the directory of the instance: %v", err)
	}
	for _, command := range []string{"quorate init", "quorate join", "quorate check", "paxosctl status"} {
		db1.expect(exitUsage, "cannot be the name of an instance", command+" --instance ../quorate")
	}
	db1.expect(exitUsage, "no instance shop", "quorate uninstall --instance shop")

	t.Log("both clusters run")
	db1.start("quorate run --config " + usualFile)
	db1.expect(0, "", initShop(shopPort, shopServer.DSN("app")))
	shop := db1.start("quorate run --instance shop")
	db1.await("^cluster main: leader r1(?s:.*) leading .* ok", "paxosctl status")
	db1.await("^cluster shop: leader r1(?s:.*) leading .* ok", "paxosctl status --instance shop")
	db1.expect(0, "^cluster shop", site.InstanceVariable+"=shop paxosctl status")
	db1.expect(0, "^cluster main", site.InstanceVariable+"=shop paxosctl status --instance=")
	db1.expect(exitUsage, "no instance shpo: it has shop", "paxosctl status --instance shpo")
	db1.expect(0, "^shop\n", "paxosctl __complete status --instance s")
	db1.expect(0, "region r1 of cluster shop", "quorate check --instance shop")
	db1.expect(exitUsage, "is the file of "+theirs, site.InstanceVariable+"=shop quorate uninstall --config "+usualFile)
	for name, server := range map[string]*postgres.Server{"usual": usualServer, "shop": shopServer} {
		await(t, "", server.DSN("app"), "CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE TABLE owner AS SELECT '"+name+"' AS name; GRANT ALL ON owner TO app")
	}
	await(t, "usual", gateway(usualPort), "SELECT name FROM owner")
	await(t, "shop", gateway(shopPort), "SELECT name FROM owner")

	t.Log("a region joins the instance")
	adding := db1.start(fmt.Sprintf("paxosctl member add r2 --instance shop --peer %s --ca-dir %s", at(shopPort2), shopCA))
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte(adding.await(`quorate join --instance shop --token-file(?s:.*)\n(qj1-\S+)\n`)[1]), 0o600); err != nil {
		t.Fatal(err)
	}
	db2.expect(0, "", "quorate join --instance shop --token-file "+token+" --dsn "+shopServer2.DSN("app"))
	shop2 := db2.start("quorate run --config " + db2.root + "/etc/quorate-instances/shop/region.yaml")
	adding.await("region r2 votes")
	await(t, "shop", shopServer2.DSN("app"), "SELECT name FROM owner")
	await(t, "shop", gateway(shopPort2), "SELECT name FROM owner")

	t.Log("fixes name the instance, also where paxosctl is given only an address")
	shop.stop()
	db2.expect(exitFindings, "fix: systemctl status quorate@shop; journalctl -u quorate@shop", "paxosctl doctor --instance shop")
	db2.expect(exitFindings, "fix: systemctl status quorate@shop", "paxosctl doctor --addr "+at(shopPort2+1)+" --cert "+filepath.Dir(shopFile)+"/paxosctl.crt")

	t.Log("an instance whose file is changed to name the other server leaves that alone")
	repoint := func(from, to *postgres.Server) {
		text, err := os.ReadFile(shopFile)
		if err == nil {
			err = os.WriteFile(shopFile, []byte(strings.Replace(string(text), from.DSN("app"), to.DSN("app"), 1)), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	repoint(shopServer, usualServer)
	for _, command := range []string{"check", "install", "uninstall"} {
		db1.expect(exitUsage, "belongs to "+theirs, "quorate "+command+" --instance shop")
	}
	shop = db1.start("quorate run --instance shop")
	shop.await("belongs to region r1 of another cluster.*run quorate uninstall --instance shop")
	shop.stop()
	repoint(usualServer, shopServer)

	t.Log("the instance is removed, and the other cluster goes on")
	shop2.stop()
	db1.expect(0, "remove "+db1.root+"/var/lib/quorate-instances/shop as well", "quorate uninstall --instance shop --writable")
	await(t, "plain", shopServer.DSN("app"), "UPDATE owner SET name = 'plain' WHERE to_regnamespace('quorate') IS NULL RETURNING name")
	await(t, "usual again", gateway(usualPort), "UPDATE owner SET name = 'usual again' RETURNING name")
	db1.await("^cluster main: leader r1(?s:.*) leading .* ok", "paxosctl status")
}

func serverWithApp(t *testing.T) *postgres.Server {
	server := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE app")
	return server
}

// freeBlock returns the first of the six consecutive ports that an instance takes.
func freeBlock(t *testing.T) (first int) {
	for n := 0; n < 6; n++ {
		port, err := ports.Free()
		if err != nil {
			t.Fatal(err)
		}
		if port != first+n {
			first, n = port, 0
		}
	}
	return first
}

func at(port int) string { return fmt.Sprint("127.0.0.1:", port) }

func gateway(peerPort int) string { return "postgres://app:secret@" + at(peerPort+4) + "/app" }

// await repeats SQL until it succeeds and returns want; empty: no row.
func await(t *testing.T, want, dsn, sql string) {
	t.Helper()
	eventually.NoError(t, within, sql, func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
		if err == nil && want != "" && (len(results[0].Rows) != 1 || string(results[0].Rows[0][0]) != want) {
			err = fmt.Errorf("got %q, want %s", results[0].Rows, want)
		}
		return err
	})
}

// machine runs the programs below a root directory of its own.
type machine struct {
	t         *testing.T
	bin, root string
}

// command takes words without quotes. The first may set a variable.
func (m machine) command(ctx context.Context, line string) *exec.Cmd {
	words, env := strings.Fields(line), append(os.Environ(), site.RootVariable+"="+m.root, site.InstanceVariable+"=")
	if strings.Contains(words[0], "=") {
		env, words = append(env, words[0]), words[1:]
	}
	cmd := exec.CommandContext(ctx, filepath.Join(m.bin, words[0]), words[1:]...)
	cmd.Env, cmd.Dir = env, m.root
	return cmd
}

func (m machine) try(ctx context.Context, code int, pattern, line string) error {
	cmd := m.command(ctx, line)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(pattern).Match(out) {
		return fmt.Errorf("%s: want exit code %d and %q, got %v:\n%s", line, code, pattern, err, out)
	}
	return nil
}

// expect runs a command once.
func (m machine) expect(code int, pattern, line string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), within)
	defer cancel()
	if err := m.try(ctx, code, pattern, line); err != nil {
		m.t.Fatal(err)
	}
}

// await repeats a command until it succeeds and prints something that matches.
func (m machine) await(pattern, line string) {
	m.t.Helper()
	eventually.NoError(m.t, within, line, func(ctx context.Context) error { return m.try(ctx, 0, pattern, line) })
}

// process is a program in the background.
type process struct {
	t    *testing.T
	log  string
	stop func()
}

func (m machine) start(line string) process {
	m.t.Helper()
	log, err := os.CreateTemp(m.root, "output")
	if err != nil {
		m.t.Fatal(err)
	}
	defer log.Close()
	cmd := m.command(context.Background(), line)
	cmd.Stdout, cmd.Stderr = log, log
	ended, err := child.Start(cmd)
	if err != nil {
		m.t.Fatal(err)
	}
	p := process{m.t, log.Name(), sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // it may have ended
		defer time.AfterFunc(within, func() { _ = cmd.Process.Kill() }).Stop()
		<-ended
	})}
	m.t.Cleanup(func() {
		p.stop()
		if m.t.Failed() {
			out, _ := os.ReadFile(p.log)
			m.t.Logf("%s:\n%s", line, out)
		}
	})
	return p
}

// await waits until the output matches, and returns the submatches.
func (p process) await(pattern string) (match []string) {
	p.t.Helper()
	eventually.NoError(p.t, within, "output that matches "+pattern, func(context.Context) error {
		out, err := os.ReadFile(p.log)
		if match = regexp.MustCompile(pattern).FindStringSubmatch(string(out)); match == nil {
			return errors.Join(err, errors.New("there is none"))
		}
		return nil
	})
	return match
}
