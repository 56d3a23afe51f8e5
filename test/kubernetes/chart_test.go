package kubernetes

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "write the rendered example, and the chart's copy of the alert rules")

func TestChart(t *testing.T) {
	h := newHelm(t)
	for seed := *seedFlag; seed < *seedFlag+*seedsFlag; seed++ {
		v := draw(seed)
		violations, err := h.violations(v)
		if err != nil || len(violations) > 0 {
			t.Errorf("-kubernetes.seed=%d, %s:\n%s%v", seed, asJSON(v), strings.Join(append(violations, ""), "\n"), err)
		}
	}
}

// with returns three() with other values at some of its top keys.
func with(changes values) values {
	v := three()
	maps.Copy(v, changes)
	return v
}

// withRegion returns three() with further values for one region.
func withRegion(i int, changes values) values {
	v := three()
	maps.Copy(regionsOf(v)[i], changes)
	return v
}

func TestRefusals(t *testing.T) {
	h := newHelm(t)
	published := func(kind string) values { return values{"peers": values{"type": kind}} }
	for _, tc := range []struct {
		name   string
		values values
		want   string // in the error
	}{
		{"no TLS", with(values{"tls": values{}}), "exactly one"},
		{"TLS and insecure", with(values{"tls": values{"secret": "mine", "insecure": true}}), "exactly one"},
		{"a load balancer without TLS", with(values{"tls": values{"insecure": true}, "services": published("LoadBalancer")}), "would publish"},
		{"a node port on the way to TLS", with(values{"tls": values{"secret": "mine", "allowPlain": true}, "services": published("NodePort")}), "would publish"},
		{"the region's own load balancer without TLS", with(values{"tls": values{"insecure": true},
			"regions": []values{{"name": "r1", "peer": "r1:7460", "services": values{"write": values{"type": "LoadBalancer"}}}}}), "would publish"},
		{"TLS weakened through config", with(values{"config": values{"tls": values{"allow_plain": true}}}), "config.tls"},
		{"replicas", with(values{"replicas": 2}), "replicas"},
		{"an unknown key of a region", withRegion(1, values{"replicas": 2}), "replicas"},
		{"a region that is not listed", withRegion(0, values{"name": "r9"}), "r1 is not listed"},
		{"a name twice", withRegion(1, values{"name": "r3"}), "another member"},
		{"a witness with a database's settings", withRegion(2, values{"postgres": values{"storage": "1Gi"}}), "postgres"},
		{"gateways beside an IP address", withRegion(0, values{"peer": "192.0.2.1:7460", "gateways": 1}), "list the host:port"},
		{"more gateways than a sidecar accepts", with(values{"regions": []values{{"name": "r1", "peer": "r1:7460", "gateways": 8},
			{"name": "r2", "peer": "r2:7460", "gateways": 8}, {"name": "r3", "peer": "r3:7460", "gateways": 1}}}), "17 gateways"},
		{"no region that could lead", with(values{"regions": []values{{"name": "r1", "peer": "r1:7460", "kind": "witness"},
			{"name": "r2", "peer": "r2:7460", "kind": "learner"}}}), "could lead"},
		{"no such port", withRegion(1, values{"peer": "r2.example.com:74600"}), "above 65535"},
		{"one node port for two members", withRegion(0, values{"peer": "r1.example.com:30460", "gateways": 1, "services": published("NodePort")}), "node port 30460"},
		{"an IP address as a DNS name", with(values{"tls": values{"issuer": "ca", "hosts": []string{"192.0.2.1"}}}), "tls.hosts"},
		{"a password in the DSN", with(values{"config": values{"postgres": values{"dsn": "password=x"}}}), "config.postgres.dsn"},
		{"a password in a URL", with(values{"config": values{"feed": values{"enabled": true, "external_url": "nats://me:x@nats:4222"}}}), "credentials"},
		{"a private key as a recipient", with(values{"backup": values{"store": "s3://shop", "recipients": []string{"AGE-SECRET-KEY-1"}}}), "recipients"},
		{"a log outside its volume", with(values{"config": values{"log": values{"dir": "/tmp"}}}), "config.log.dir"},
		{"backups outside any volume", with(values{"backup": values{"store": "/backups", "recipients": []string{recipient}}}), "needs a claim"},
		{"backups without a store", with(values{"backup": values{"recipients": []string{recipient}}}), "backup.store"},
		{"the embedded feed", with(values{"config": values{"feed": values{"enabled": true}}}), "external_url"},
		{"commits that do not wait", with(values{"postgres": values{"settings": values{"synchronous_standby_names": ""}}}), "synchronous_standby_names"},
		{"an image of another major version", with(values{"postgres": values{"image": "registry:5000/postgres:19.1"}}), "postgres.version 18"},
	} {
		if _, err := h.render(tc.values, "r1"); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got %v, want %q", tc.name, err, tc.want)
		}
	}
}

// A region's own values reach no other region, and may also turn something off.
func TestOverrides(t *testing.T) {
	h := newHelm(t)
	v := withRegion(0, values{"gateways": 1, "services": values{"write": values{"useGateways": false}, "peers": values{"type": "LoadBalancer"}}})
	regionsOf(v)[1]["gateways"] = 1
	v["services"] = values{"peers": values{"annotations": values{"name": "{member} at {host}"}}}
	for region, want := range map[string]string{
		"r1": "quorate, LoadBalancer, r1-gateway-0 at r1-gateway-0.example.com",
		"r2": "quorate-gateway, ClusterIP, r2-gateway-0 at r2-gateway-0.example.com",
	} {
		r, err := h.render(v, region)
		if err != nil {
			t.Fatal(err)
		}
		peers := r.named("Service", "quorate-peers-gateway-0")
		if got := fmt.Sprintf("%s, %s, %s", r.named("Service", "quorate").Spec.Selector["app"], peers.Spec.Type, peers.Metadata.Annotations["name"]); got != want {
			t.Errorf("%s has %q, want %q", region, got, want)
		}
	}
}

// mutants are bugs in the chart, each of which must break its rule.
var mutants = []struct{ name, rule, file, before, after string }{
	{"TLS is left out", ruleTLS, "_region.tpl", `{{- $_ := set $file "tls" $tls -}}`, ""},
	{"each upgrade makes a new password", ruleKeeps, "configmap.yaml", "{{- if $r.gateways }}",
		"---\n{apiVersion: v1, kind: Secret, metadata: {name: postgres}, stringData: {password: {{ randAlphaNum 24 | quote }}}}\n{{- if $r.gateways }}"},
	{"pg_hba.conf is not enforced", ruleAdmits, "_region.tpl", `"enforce_pg_hba" true`, `"enforce_pg_hba" false`},
	{"liveness asks /readyz", ruleProbes, "_pod.tpl", "livenessProbe:\n  httpGet: {path: /healthz", "livenessProbe:\n  httpGet: {path: /readyz"},
	{"create-cluster is written", ruleCreate, "_regionpod.tpl", "      preStop: # end",
		"      postStart: {exec: {command: [install, -D, /dev/null, /var/lib/quorate/data/create-cluster]}}\n      preStop: # end"},
	{"the server listens everywhere", ruleTLS, "_pod.tpl", "- --listen_addresses=127.0.0.1", ""},
	{"the server's processes are hidden", ruleSees, "_regionpod.tpl", "shareProcessNamespace: true", ""},
	{"a rollback is not awaited", ruleOutcome, "hooks.yaml", ",post-rollback", ""},
	{"only the own namespace is avoided", ruleDatabase, "_regionpod.tpl", `"namespaceSelector" dict `, ""},
}

func TestMutants(t *testing.T) {
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			file := filepath.Join("templates", m.file)
			text := read(t, filepath.Join(chartDir, file))
			if n := bytes.Count(text, []byte(m.before)); n != 1 {
				t.Fatalf("%s holds %q %d times", file, m.before, n)
			}
			h := newHelm(t)
			h.chart = t.TempDir()
			must(t, os.CopyFS(h.chart, os.DirFS(chartDir)))
			must(t, os.WriteFile(filepath.Join(h.chart, file), bytes.Replace(text, []byte(m.before), []byte(m.after), 1), 0o644))
			violations, err := h.violations(three())
			must(t, err)
			i := slices.IndexFunc(violations, func(v string) bool { return strings.HasPrefix(v, m.rule) })
			if i < 0 {
				t.Fatalf("not caught by %q; found: %q", m.rule, violations)
			}
			t.Log(violations[i])
		})
	}
}

const exampleHeader = `# Region r1 on Kubernetes 1.29 or newer, for those who do not use Helm. docs/guides/kubernetes.md explains it. It needs the
# Secrets postgres and quorate-tls. Each region applies a copy, with its own name at "region:" and the same list of regions.
#
# Generated by: helm template quorate chart --values example.yaml --set region=r1 --no-hooks
`

func TestExampleIsCurrent(t *testing.T) {
	r, err := newHelm(t).render(nil, "r1", "--values="+chartDir+"/../example.yaml", "--no-hooks")
	must(t, err)
	// Versions of Helm differ in their empty lines.
	lines := slices.DeleteFunc(strings.SplitAfter(r.text, "\n"), func(line string) bool {
		return strings.TrimSpace(line) == "" || strings.HasPrefix(line, "# Source: ")
	})
	current(t, chartDir+"/../region.yaml", []byte(exampleHeader+strings.Join(lines, "")))
}

// A chart can read no file outside its directory.
func TestAlertRulesAreCurrent(t *testing.T) {
	current(t, chartDir+"/files/quorate.rules.yml", read(t, "../../deploy/prometheus/quorate.rules.yml"))
}

func current(t *testing.T, file string, want []byte) {
	t.Helper()
	if *rewrite {
		must(t, os.WriteFile(file, want, 0o644))
	}
	if !bytes.Equal(read(t, file), want) {
		t.Errorf("%s is out of date: run go test ./test/kubernetes -run Current -rewrite", filepath.Clean(file))
	}
}

func read(t *testing.T, file string) []byte {
	t.Helper()
	text, err := os.ReadFile(file)
	must(t, err)
	return text
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
