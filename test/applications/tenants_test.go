package applications

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"quorate/test/cluster"
	"quorate/test/skip"
)

// TestTenants runs the Django service in tenants/, which has a schema for each tenant, and its tenants in two shards.
func TestTenants(t *testing.T) {
	if !*wanted {
		skip.Because(t, skip.NotAsked, "make test-release PART=applications")
	}
	python := fetchWith(t, "./django.sh")
	c := cluster.Start(t, cluster.Options{Regions: 3, WAN: "global"})
	first, second := c.Names[0], c.Names[1]
	c.HandOver(first)
	s := installService(t, c, python, map[string]string{"eu": second, "us": c.Names[2]})

	var all everybody
	// signUp has the tenants so far work meanwhile. None may get an error, or skip a number.
	signUp := func(name, shard string) {
		u := &users{application: &tenant{role: name, service: s, shard: shard}}
		t.Cleanup(u.rest)
		before := s.skippedNumbers(t, all)
		all.during(t, "sign-up of "+name, func() { u.install(t) }, wantNoErrors)
		if after := s.skippedNumbers(t, all); after != before {
			t.Errorf("the other tenants have skipped %d invoice numbers at the sign-up of %s", after-before, name)
		}
		all = append(all, u)
	}
	signUp("acme", "eu")
	signUp("bolt", "us")
	signUp("cask", "eu")

	s.prepareRelease(t)
	all.during(t, "migration", func() { s.migrateAll(t) }, wantNoErrors)
	all.during(t, "transfer", func() { c.HandOver(second) }, wantNoErrors)
	signUp("dune", "eu") // One region leads both logs.
	all.during(t, "failover", func() { kill(c, second) }, logErrors)
	all.during(t, "return", func() {
		rejoin(c, second)
		s.awaitLeader(t, "eu", second)
	}, wantNoErrors)
	signUp("echo", "us")
	all.during(t, "the end", func() {}, wantNoErrors)

	s.stop(t)
	if err := c.Differences(t.Context(), hangsAfter); err != nil {
		t.Error(err)
	}
	for _, region := range c.Names {
		s.wantNoOrphans(t, region, len(all))
	}
}

// service is the installed project, with a web server for each shard.
type service struct {
	site
	cluster *cluster.Cluster
	ports   map[string]int // by shard
}

// installService makes the shared tables and the shards, each of which has an empty schema of its name. leaders are by shard.
func installService(t *testing.T, c *cluster.Cluster, python string, leaders map[string]string) *service {
	s := &service{role: "tenants", cluster: c, ports: map[string]int{}}
	gateway := func(region string) *url.URL {
		u, err := url.Parse(c.GatewayAt(region, "gateway", ""))
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	// gateways lists that of one region before the others.
	gateways := func(nearest string) string {
		ports := []string{gateway(nearest).Port()}
		for _, region := range c.Others(nearest) {
			ports = append(ports, gateway(region).Port())
		}
		return "PGPORT=" + strings.Join(ports, ",")
	}
	superuser := gateway(c.Names[0])
	database := strings.TrimPrefix(superuser.Path, "/") // Only the first database has shards.
	s.open(t, python, superuser)
	if err := os.CopyFS(s.dir, os.DirFS("tenants")); err != nil {
		t.Fatal(err)
	}
	s.run(t, "psql", "-d", s.superuser, "-Xv", "ON_ERROR_STOP=1", "-c", fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s'", s.role, password),
		"-c", fmt.Sprintf("GRANT CREATE ON DATABASE %s TO %s; GRANT CREATE ON SCHEMA public TO %[2]s", database, s.role))
	s.env = append(s.env, "PATH="+cluster.Binaries(t)+":"+os.Getenv("PATH"), "PYTHONPATH="+s.debian("usr/lib/python3/dist-packages"), "DJANGO_SETTINGS_MODULE=service.settings",
		"PGHOST=127.0.0.1"+strings.Repeat(",127.0.0.1", len(c.Names)-1), gateways(c.Names[0]), "PGDATABASE="+database, "PGUSER="+s.role, "PGPASSWORD="+password)
	s.manage(t, "makemigrations", "accounts", "billing")
	s.manage(t, "migrate")
	for shard, leader := range leaders {
		s.run(t, "psql", "-Xc", "CREATE SCHEMA "+shard)
		c.Command("shard", "create", shard, "--schema", shard, "--leader", leader)
		s.ports[shard] = freePort(t)
		s.serve(t, "env", gateways(leader), "SHARD="+shard, s.python(), "-m", "gunicorn", "--threads=4", "--keep-alive=600", "--graceful-timeout=1",
			fmt.Sprint("--bind=127.0.0.1:", s.ports[shard]), "django.core.wsgi:get_wsgi_application()")
	}
	return s
}

func (s *service) python() string { return filepath.Join(s.programs, "bin", "python") }

func (s *service) manage(t *testing.T, args ...string) string {
	t.Helper()
	return s.run(t, s.python(), append([]string{"manage.py"}, args...)...)
}

// prepareRelease extends the last model of each app, and has Django write the migrations. They change the type of a column of a shared
// table, and give each tenant one more key to the users. The web servers go on with the old code.
func (s *service) prepareRelease(t *testing.T) {
	for file, field := range map[string]string{
		"accounts/models.py": `name = models.TextField(unique=True)`,
		"billing/models.py":  `approver = models.ForeignKey(settings.AUTH_USER_MODEL, models.PROTECT, null=True, related_name="+")`,
	} {
		models, err := os.ReadFile(s.file(file))
		if err != nil {
			t.Fatal(err)
		}
		s.write(t, file, "%s    %s\n", models, field)
	}
	s.manage(t, "makemigrations")
}

func (s *service) migrateAll(t *testing.T) {
	s.run(t, filepath.Join(cluster.Binaries(t), "paxosctl"), "shard", "migrate", "--all", "--dir", s.cluster.Dir, "--", s.python(), "manage.py", "migrate")
}

func (s *service) awaitLeader(t *testing.T, shard, region string) {
	s.cluster.Eventually(hangsAfter, region+" leads "+shard, func(ctx context.Context) error {
		ask := s.command(ctx, "psql", "-XAtc", "SELECT quorate.leader('"+shard+"')")
		if out, err := ask.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != region {
			return fmt.Errorf("it is %q: %v", out, err)
		}
		return nil
	})
}

// skippedNumbers counts the values that the tenants' sequences have handed out, and that no invoice has.
func (s *service) skippedNumbers(t *testing.T, all everybody) int {
	sum := "SELECT 0"
	for _, u := range all {
		sum += fmt.Sprintf(" + (SELECT coalesce(max(id), 0) - count(*) FROM %s.billing_invoice)", u.home().role)
	}
	skipped, err := strconv.Atoi(s.run(t, "psql", "-XAtc", sum))
	if err != nil {
		t.Fatal(err)
	}
	return skipped
}

// wantNoOrphans looks at each key from a tenant to a shared table, in the server of a region.
func (s *service) wantNoOrphans(t *testing.T, region string, tenants int) {
	const keysOfTenant = 5 // three of an invoice, and two of Django's django_admin_log
	conn := s.cluster.Connect(region)
	var queries []string
	err := conn.QueryRow(t.Context(), `
		SELECT array_agg(format('SELECT count(*) FROM %s WHERE %I NOT IN (SELECT id FROM %s)', conrelid::regclass, attname, confrelid::regclass))
		  FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = conkey[1]
		 WHERE contype = 'f' AND convalidated AND quorate.shard_of(conrelid) <> 'main' AND quorate.shard_of(confrelid) = 'main'`).Scan(&queries)
	if err != nil || len(queries) != tenants*keysOfTenant {
		t.Fatalf("%s has %d valid keys from a shard to main, want %d: %v", region, len(queries), tenants*keysOfTenant, err)
	}
	for _, query := range queries {
		var orphans int
		if err := conn.QueryRow(t.Context(), query).Scan(&orphans); err != nil || orphans > 0 {
			t.Errorf("%s: %s: %d, %v", region, query, orphans, err)
		}
	}
}

// tenant is one customer of the service. Its site has only its name.
type tenant struct {
	site
	service *service
	shard   string
}

func (c *tenant) api() api { return api{port: c.service.ports[c.shard], host: c.role + ".localhost"} }

// install signs the tenant up.
func (c *tenant) install(t *testing.T) {
	t.Log(c.service.manage(t, "signup", c.role, c.shard, "--", "--dir", c.service.cluster.Dir))
	c.start(t)
}

func (c *tenant) start(t *testing.T) { c.api().await(t, "/orders") }

// request adds an invoice. Every third one is the first of a new user, and every tenth is followed by the relay of the outbox.
func (c *tenant) request(ctx context.Context, n int) error {
	user := ""
	if n%3 == 0 {
		user = fmt.Sprint(c.role, n)
	}
	if err := c.api().call(ctx, http.MethodPost, "/invoices", object{"order": n, "user": user}, nil); err != nil || n%10 != 0 {
		return err
	}
	if err := c.api().call(ctx, http.MethodPost, "/relay", nil, nil); err != nil {
		return fmt.Errorf("%w, but the relay has failed: %w", errAccepted, err)
	}
	return nil
}

// shown returns the orders that have an invoice. Each invoice must also have its one job in the shared queue.
func (c *tenant) shown(ctx context.Context) (orders []string, _ error) {
	var got struct{ Invoiced, Queued []int }
	if err := c.api().call(ctx, http.MethodPost, "/relay", nil, nil); err != nil {
		return nil, err
	}
	if err := c.api().call(ctx, http.MethodGet, "/orders", nil, &got); err != nil {
		return nil, err
	}
	slices.Sort(got.Invoiced)
	slices.Sort(got.Queued)
	if !slices.Equal(got.Invoiced, got.Queued) {
		return nil, fmt.Errorf("the orders %v have invoices, and %v have jobs", got.Invoiced, got.Queued)
	}
	for _, n := range got.Invoiced {
		orders = append(orders, fmt.Sprint(n))
	}
	return orders, nil
}
