package logins

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"go.yaml.in/yaml/v3"

	"quorate/test/child"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// codeOf returns the last block of code in a language on a page of the guides.
func codeOf(t *testing.T, page, language string) string {
	t.Helper()
	blocks := regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(read(t, "../../docs/guides/"+page), -1)
	if blocks == nil {
		t.Fatalf("%s has no block of %s", page, language)
	}
	return blocks[len(blocks)-1][1]
}

// balanced is a site behind the HAProxy and the PgBouncer of the manual.
type balanced struct{ *site }

const (
	balancerPage = "connecting.md"
	balancer     = "10.9.0.7"
	bouncer      = "host=127.0.0.1 port=6432 sslmode=disable default_query_exec_mode=exec"
)

func startBalanced(t *testing.T) balanced {
	s := balanced{newSite(t, 3)}
	s.startServers("")
	s.install(func(r *region, file settings) {
		var page map[string]map[string]any
		must(t, yaml.Unmarshal([]byte(strings.ReplaceAll(codeOf(t, balancerPage, "yaml"), "10.1.0.5", r.host)), &page))
		for section, keys := range page {
			for key, value := range keys {
				file.set(section, key, value)
			}
		}
	}, "--host", balancer)
	first := s.regions[0]
	s.run(s.psql(first, "app", codeOf(t, balancerPage, "sql"), codeOf(t, "security.md", "sql"), "CREATE ROLE shop LOGIN PASSWORD 'secret'",
		"CREATE TABLE orders (id int PRIMARY KEY)", "GRANT ALL ON orders, audit TO shop", "CREATE TRIGGER audit AFTER INSERT ON orders EXECUTE FUNCTION audit()"))

	s.write(s.path("haproxy.cfg"), codeOf(t, balancerPage, "haproxy"))
	s.start(s.path("haproxy.log"), exec.Command("haproxy", "-db", "-f", s.path("haproxy.cfg")))
	s.write(s.path("userlist.txt"), `"pgbouncer" "PASSWORD"`+"\n")
	s.write(s.path("ca.crt"), read(t, first.path("ca.crt")))
	s.write(s.path("pgbouncer.ini"), strings.ReplaceAll(codeOf(t, balancerPage, "ini"), "/etc/pgbouncer", s.dir))
	pgbouncer := exec.Command("pgbouncer", s.path("pgbouncer.ini"))
	pgbouncer.SysProcAttr = child.Unprivileged(t)
	s.start(s.path("pgbouncer.log"), pgbouncer)
	s.awaitPort(balancer + ":5432")
	s.awaitPort("127.0.0.1:6432")
	return s
}

// verified returns the settings of a connection that checks the gateway's certificate.
func (s balanced) verified(host string, port int) string {
	return fmt.Sprintf("host=%s port=%d sslmode=verify-full sslrootcert=%s", host, port, s.path("ca.crt"))
}

// open logs in as shop.
func (s balanced) open(ctx context.Context, from netip.Addr, where string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig("user=shop password=secret dbname=app " + where)
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = dialerFrom(from).DialContext
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err == nil {
		s.t.Cleanup(func() { conn.Close(context.Background()) })
	}
	return conn, err
}

func (s balanced) mustOpen(from netip.Addr, where string) *pgx.Conn {
	s.t.Helper()
	conn, err := s.open(s.t.Context(), from, where)
	must(s.t, err)
	return conn
}

// awaitValue waits until a query returns a text.
func (s balanced) awaitValue(conn *pgx.Conn, sql, want string) {
	s.t.Helper()
	eventually.NoError(s.t, patience, sql, func(ctx context.Context) error {
		got, err := ask(ctx, conn.PgConn(), sql)
		if err == nil && got != want {
			err = fmt.Errorf("got %q, want %q", got, want)
		}
		return err
	})
}

// mustHaveLogged demands a line with all words in some sidecar's log.
func (s balanced) mustHaveLogged(words ...string) {
	s.t.Helper()
	for _, r := range s.regions {
	lines:
		for line := range strings.Lines(read(s.t, r.sidecar.log)) {
			for _, word := range words {
				if !strings.Contains(line, word) {
					continue lines
				}
			}
			return
		}
	}
	s.t.Errorf("no sidecar has logged %q", words)
}

func TestLoadBalancers(t *testing.T) {
	skip.Unless(t, skip.Long)
	prepare(t, "haproxy", "pgbouncer")
	s := startBalanced(t)
	clerk, local, write := ip("10.8.1.9"), ip("127.0.0.1"), s.verified(balancer, 5432)+" channel_binding=require"
	s.refusesWhomItMust(clerk)

	const ownRow = "SELECT concat_ws(' ', host(client_addr), ssl, gateway) FROM quorate.clients WHERE pid = pg_backend_pid()"
	byGateway := map[string]*pgx.Conn{}
	eventually.NoError(t, patience, "HAProxy has used every gateway", func(ctx context.Context) error {
		conn := s.mustOpen(clerk, write)
		s.awaitValue(conn, "SELECT ("+ownRow+") LIKE '10.8.1.9 t r_'", "t")
		row, err := ask(ctx, conn.PgConn(), ownRow)
		must(t, err)
		if byGateway[strings.Fields(row)[2]] = conn; len(byGateway) < len(s.regions) {
			return fmt.Errorf("it has used %d", len(byGateway))
		}
		return nil
	})
	s.mustHaveLogged("client connected", "shop", "10.8.1.9", "r3")
	pooled := s.mustOpen(local, bouncer)
	orders := 0
	order := func(conn *pgx.Conn) {
		t.Helper()
		orders++
		s.execute(conn, fmt.Sprintf("INSERT INTO orders VALUES (%d)", orders))
	}
	order(pooled)

	r2, r3 := s.regions[1], s.regions[2]
	s.transfer(s.regions[0], r2)
	for gateway, conn := range byGateway {
		order(conn)
		s.awaitValue(conn, ownRow, "10.8.1.9 t "+gateway)
	}
	order(pooled)
	order(s.mustOpen(local, bouncer)) // auth_query runs in the new leader

	r2.sidecar.kill()
	must(t, r2.server.Kill(t.Context()))
	eventually.NoError(t, patience, "another region leads", func(ctx context.Context) error {
		if err := probe(ctx, s.regions[0], "/leader"); err == nil {
			return nil
		}
		return probe(ctx, r3, "/leader")
	})
	order(byGateway["r1"])
	order(byGateway["r3"])
	for range s.regions { // HAProxy may not know of the loss yet
		order(s.mustOpen(clerk, write))
	}
	order(pooled)
	order(s.mustOpen(local, bouncer))

	s.awaitValue(s.mustOpen(clerk, s.verified(balancer, 5433)), `SELECT string_agg(concat_ws(' ', who, host(address), n), ', ' ORDER BY address)
		FROM (SELECT who, address, count(*) n FROM audit GROUP BY who, address) a`, "shop 10.8.0.2 5, shop 10.8.1.9 8")
}

// refusesWhomItMust tries logins that must fail, and looks for them in the logs.
func (s balanced) refusesWhomItMust(clerk netip.Addr) {
	t, gateway := s.t, s.regions[0].host
	for _, tc := range []struct {
		from           netip.Addr
		where, message string
	}{
		{clerk, s.verified(balancer, 5432) + " password=wrong", "password authentication failed"},
		{ip("10.20.0.5"), s.verified(balancer, 5432), "pg_hba.conf"},
		{ip("127.0.0.1"), "host=" + balancer + " port=5432 sslmode=disable", "requires TLS"},
		{ip(balancer), "host=" + gateway + " port=7464 sslmode=disable", "gateway.proxy_protocol_from"},
	} {
		if _, err := s.open(t.Context(), tc.from, tc.where); err == nil || !strings.Contains(err.Error(), tc.message) {
			t.Errorf("from %v to %s: got %v, want %q", tc.from, tc.where, err, tc.message)
		}
		s.mustHaveLogged("login refused", tc.from.String(), tc.message)
	}

	cfg, err := pgx.ParseConfig("user=shop password=secret dbname=app " + s.verified(gateway, 7464))
	must(t, err)
	cfg.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dialerFrom(ip("10.30.0.1")).DialContext(ctx, network, address)
		if err == nil {
			_, err = fmt.Fprintf(conn, "PROXY TCP4 %v %s 4711 7464\r\n", clerk, gateway)
		}
		return conn, err
	}
	if conn, err := pgx.ConnectConfig(t.Context(), cfg); err == nil {
		t.Error(errors.Join(errors.New("a machine that is not listed has got in with a PROXY header"), conn.Close(t.Context())))
	}
	s.mustHaveLogged("login refused", "10.30.0.1")
}
