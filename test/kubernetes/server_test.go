package kubernetes

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/ports"
	"quorate/test/child"
	"quorate/test/eventually"
	"quorate/test/skip"
)

var serverFlag = flag.Bool("kubernetes.server", false, "also test with an API server, whose programs take 600 MB")

func TestAPIServer(t *testing.T) {
	if skip.Needs(t, "a Kubernetes API server"); !*serverFlag {
		skip.Because(t, skip.NotAsked, "make test-release PART=chart")
	}
	s := startServer(t)
	t.Run("drawn upgrades", s.drawnUpgrades)
	t.Run("what cannot change", s.whatCannotChange)
	t.Run("from the manifest", s.fromTheManifest)
	t.Run("with all pods stopped", s.withAllPodsStopped)
}

// Each seed's values are installed, and upgraded to the next seed's. Only the chart may refuse that, and then nothing has changed.
func (s *server) drawnUpgrades(t *testing.T) {
	upgraded := 0
	for seed := *seedFlag; seed < *seedFlag+*seedsFlag; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			from, to := draw(seed), draw(seed+1)
			region := fmt.Sprint("r", 1+int(seed)%min(len(regionsOf(from)), len(regionsOf(to))))
			n := s.namespace(t)
			must(t, n.helm("install", from, region, "--no-hooks"))
			kept, before := n.admitted(from, region), n.versions()
			if err := n.helm("upgrade", to, region, "--no-hooks"); err == nil {
				upgraded++
				n.admitted(to, region)
			} else if !strings.Contains(err.Error(), "execution error at (quorate/templates/checks.yaml") {
				t.Fatal(err)
			} else if after := n.versions(); !maps.Equal(before, after) {
				t.Errorf("a refused upgrade has changed %v to %v", before, after)
			}
			n.uninstall(kept)
		})
	}
	t.Logf("%d of %d upgrades were accepted", upgraded, *seedsFlag)
	if upgraded == 0 && *seedsFlag > 5 {
		t.Error("the chart refuses every upgrade")
	}
}

func (s *server) whatCannotChange(t *testing.T) {
	n := s.namespace(t)
	must(t, n.helm("install", three(), "r1", "--no-hooks"))
	kept := n.admitted(three(), "r1")
	must(t, n.helm("upgrade", three(), "r1", "--no-hooks"))
	if file := n.list("v1", "configmaps")["quorate"].Data["region.yaml"]; !strings.Contains(file, enforcing) {
		t.Errorf("an upgrade with the same values has turned enforce_pg_hba off:\n%s", file)
	}
	off := with(values{"config": values{"enforce_pg_hba": false}})
	must(t, n.helm("upgrade", off, "r1", "--no-hooks"))
	if err := n.helm("upgrade", three(), "r1", "--no-hooks"); err == nil || !strings.Contains(err.Error(), "config.enforce_pg_hba") {
		t.Errorf("the region has enforce_pg_hba off, and values without it give %v", err)
	}
	must(t, n.helm("upgrade", off, "r1", "--no-hooks", "--set=config.enforce_pg_hba=true"))
	before := n.versions()
	postgres := func(v values) values { return with(values{"postgres": v}) }
	for _, tc := range []struct {
		values       values
		region, want string
	}{
		{with(values{"cluster": "bank"}), "r1", "runs shop"},
		{three(), "r2", "runs r1"},
		{withRegion(0, values{"kind": "witness"}), "r1", "become a witness"},
		{postgres(values{"database": "other"}), "r1", "postgres.database"},
		{postgres(values{"directory": "other"}), "r1", "postgres.directory"},
		{postgres(values{"version": 19, "directory": "server-19"}), "r1", "postgres.version"},
		{postgres(values{"version": 19, "upgradeFrom": 18}), "r1", "postgres.version"},
		{postgres(values{"storage": "200Gi"}), "r1", "Enlarge a volume"},
	} {
		if err := n.helm("upgrade", tc.values, tc.region, "--no-hooks"); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s as %s: got %v, want %q", asJSON(tc.values), tc.region, err, tc.want)
		}
	}
	newer := postgres(values{"version": 19, "upgradeFrom": 18, "directory": "server-19"})
	if err := n.helm("upgrade", newer, "r1", "--timeout=2s"); err == nil || !strings.Contains(err.Error(), "pre-upgrade hooks failed") {
		t.Errorf("no node runs the Job, and the upgrade ends with %v", err)
	}
	if after := n.versions(); !maps.Equal(before, after) {
		t.Errorf("refused upgrades have changed %v to %v", before, after)
	}
	must(t, n.helm("upgrade", newer, "r1", "--no-hooks"))

	// As "Enlarge a volume" in the manual says.
	n.admitted(newer, "r1")
	n.orphan()
	if err := n.helm("upgrade", postgres(values{"version": 19}), "r1", "--no-hooks"); err == nil || !strings.Contains(err.Error(), "postgres.directory") {
		t.Errorf("another directory, while only the pod exists: %v", err)
	}
	larger := postgres(values{"version": 19, "directory": "server-19", "storage": "200Gi"})
	must(t, n.helm("upgrade", larger, "r1", "--no-hooks"))
	n.admitted(larger, "r1")
	n.uninstall(kept)
}

// The chart takes over the objects of the manifest that came before it, as the manual says.
func (s *server) fromTheManifest(t *testing.T) {
	n := s.namespace(t)
	n.enforce("baseline") // the manifest runs its server as root
	objects, err := decodeAll[values](string(read(t, "testdata/manifest.yaml")))
	must(t, err)
	for _, o := range objects { // as kubectl apply creates them
		o["metadata"].(values)["annotations"] = values{"kubectl.kubernetes.io/last-applied-configuration": asJSON(o)}
		must(t, s.call("POST", n.path(o["apiVersion"].(string), strings.ToLower(o["kind"].(string))+"s?fieldManager=kubectl-client-side-apply"), o, nil))
	}
	eventually.NoError(t, hangsAfter, "the manifest's pod", func(context.Context) error {
		if len(n.list("v1", "pods")) != 1 {
			return errors.New("there is none")
		}
		return nil
	})
	kept, services := n.lasting(), n.list("v1", "services")

	v := values{"cluster": "main", "tls": values{"insecure": true}, "regions": regionsOf(three())}
	takeOver := s.forcing("--take-ownership", "--no-hooks")
	if err := n.helm("install", v, "r2", takeOver...); err == nil || !strings.Contains(err.Error(), "runs r1") {
		t.Errorf("as another region: %v", err)
	}
	if err := n.helm("install", v, "r1", takeOver...); err == nil || !strings.Contains(err.Error(), "config.enforce_pg_hba") {
		t.Errorf("the manifest lacks enforce_pg_hba, and so do the values: %v", err)
	}
	v["config"] = values{"enforce_pg_hba": true}
	if err := n.helm("install", v, "r1", takeOver...); err == nil || !strings.Contains(err.Error(), "--cascade=orphan") {
		t.Errorf("with the manifest's StatefulSet: %v", err)
	}
	n.orphan()
	must(t, n.helm("install", v, "r1", takeOver...))
	n.enforce("restricted")
	if now := n.admitted(v, "r1"); len(kept) != 3 || !maps.Equal(kept, now) {
		t.Errorf("claims and Secret were %v, and are %v", kept, now)
	}
	for name, was := range services {
		if is := n.list("v1", "services")[name]; is.Spec["clusterIP"] != was.Spec["clusterIP"] {
			t.Errorf("Service %s had address %v, and has %v", name, was.Spec["clusterIP"], is.Spec["clusterIP"])
		}
	}
	for _, tls := range []values{{"secret": "mine", "allowPlain": true}, {"secret": "mine"}} {
		v["tls"] = tls
		must(t, n.helm("upgrade", v, "r1", "--no-hooks"))
		n.admitted(v, "r1")
	}
	n.uninstall(kept)
}

// The steps for an older release: the upgrade asks no sidecar, and brings the pods back on their volumes.
func (s *server) withAllPodsStopped(t *testing.T) {
	n, v := s.namespace(t), withRegion(0, values{"gateways": 2})
	// The controller that publishes this in every namespace does not run here.
	must(t, s.call("POST", n.path("v1", "configmaps"), values{"metadata": values{"name": "kube-root-ca.crt"}}, nil))
	must(t, n.helm("install", v, "r1", "--no-hooks"))
	kept := n.admitted(v, "r1")
	for _, name := range []string{"quorate", "quorate-gateway"} { // as kubectl scale does it
		must(t, s.call("PATCH", n.path("apps/v1", "statefulsets/"+name+"/scale?fieldManager=kubectl"), values{"spec": values{"replicas": 0}}, nil))
	}
	eventually.NoError(t, hangsAfter, "the pods are gone", func(context.Context) error { return none(n.list("v1", "pods")) })

	v["postgres"] = values{"settings": values{"work_mem": "8MB"}}
	must(t, n.helm("upgrade", v, "r1", s.forcing("--no-hooks")...))
	if now := n.admitted(v, "r1"); !maps.Equal(kept, now) {
		t.Errorf("claims and Secret were %v, and are %v", kept, now)
	}
	hooks, err := s.helm.run(nil, "get", "hooks", "quorate", "--namespace="+n.name)
	must(t, err)
	if strings.Contains(hooks, "quorate-check") || !strings.Contains(hooks, "quorate-await") {
		t.Errorf("the hooks must wait for the region, and not ask whether the cluster can spare it:\n%s", hooks)
	}
	n.uninstall(kept)
}

// forcing adds the flag with which Helm 4 overwrites the fields that another program has set. Helm 3 always does.
func (s *server) forcing(args ...string) []string {
	if version, _ := s.helm.run(nil, "version", "--short"); strings.HasPrefix(version, "v3.") {
		return args
	}
	return append(args, "--force-conflicts")
}

// server is a control plane on loopback, without nodes.
type server struct {
	url, token string
	client     http.Client
	helm       helm
	namespaces int
}

func startServer(t *testing.T) *server {
	s := &server{helm: newHelm(t), token: rand.Text()}
	bin, dir := fetch(t, "server"), t.TempDir()
	var free [3]string
	for i := range free {
		port, err := ports.Free()
		must(t, err)
		free[i] = strconv.Itoa(port)
	}
	store, peer := "http://127.0.0.1:"+free[0], "http://127.0.0.1:"+free[1]
	s.url = "https://127.0.0.1:" + free[2]
	write := func(name, text string) string {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		return filepath.Join(dir, name)
	}
	start := func(program string, args ...string) {
		log, err := os.Create(filepath.Join(dir, program+".log"))
		must(t, err)
		defer log.Close()
		cmd := exec.Command(filepath.Join(bin, program), args...)
		cmd.Env, cmd.Stdout, cmd.Stderr = []string{"HOME=" + dir}, log, log
		ended, err := child.Start(cmd)
		must(t, err)
		t.Cleanup(func() {
			_ = cmd.Process.Kill() // it may have ended by itself
			<-ended
			if text := read(t, log.Name()); t.Failed() {
				t.Logf("the end of the log of %s:\n%s", program, text[max(0, len(text)-1500):])
			}
		})
	}
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	der, err := x509.MarshalECPrivateKey(private)
	must(t, err)
	key, certificate := write("key", string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}))), filepath.Join(dir, "apiserver.crt")

	start("etcd", "--data-dir="+filepath.Join(dir, "etcd"), "--listen-client-urls="+store, "--advertise-client-urls="+store,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)
	start("kube-apiserver", "--etcd-servers="+store, "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--secure-port="+free[2],
		"--endpoint-reconciler-type=none", "--cert-dir="+dir, "--token-auth-file="+write("tokens", s.token+",tester,1,system:masters\n"),
		"--authorization-mode=RBAC", "--service-account-issuer=test", "--service-account-key-file="+key, "--service-account-signing-key-file="+key)
	eventually.NoError(t, hangsAfter, "the API server is ready", func(context.Context) error {
		text, err := os.ReadFile(certificate)
		if err != nil {
			return err
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(text)
		s.client = http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
		return s.call("GET", "/readyz", nil, nil)
	})
	s.helm.kubeconfig = write("kubeconfig", asJSON(values{"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"contexts": []values{{"name": "test", "context": values{"cluster": "test", "user": "test"}}},
		"users":    []values{{"name": "test", "user": values{"token": s.token}}},
		"clusters": []values{{"name": "test", "cluster": values{"server": s.url, "certificate-authority": certificate}}}}))

	// Stand-ins for the definitions of cert-manager and the Prometheus Operator, which accept any content.
	for kind, group := range map[string]string{"Certificate": "cert-manager.io", "PodMonitor": "monitoring.coreos.com", "PrometheusRule": "monitoring.coreos.com"} {
		plural := strings.ToLower(kind) + "s"
		must(t, s.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", values{"metadata": values{"name": plural + "." + group}, "spec": values{
			"group": group, "scope": "Namespaced", "names": values{"kind": kind, "plural": plural},
			"versions": []values{{"name": "v1", "served": true, "storage": true, "schema": values{"openAPIV3Schema": values{"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}},
		}}, nil))
		eventually.NoError(t, hangsAfter, kind, func(context.Context) error { return s.call("GET", "/apis/"+group+"/v1/"+plural, nil, nil) })
	}
	start("kube-controller-manager", "--kubeconfig="+s.helm.kubeconfig, "--secure-port=0", "--leader-elect=false", "--flex-volume-plugin-dir="+dir,
		"--controllers=statefulset-controller,garbage-collector-controller,serviceaccount-controller,persistentvolumeclaim-protection-controller")
	return s
}

func (s *server) call(method, path string, body, result any) error {
	var content io.Reader
	if body != nil {
		content = strings.NewReader(asJSON(body))
	}
	request, err := http.NewRequest(method, s.url+path, content)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+s.token)
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	reply, err := s.client.Do(request)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	switch {
	case err != nil:
		return err
	case reply.StatusCode >= 300:
		return fmt.Errorf("%s %s: %s", method, path, text)
	case result == nil:
		return nil
	}
	return json.Unmarshal(text, result)
}

// namespace enforces Pod Security "restricted", and has the superuser's Secret.
type namespace struct {
	t      *testing.T
	server *server
	name   string
}

func (s *server) namespace(t *testing.T) namespace {
	s.namespaces++
	n := namespace{t, s, fmt.Sprint("n", s.namespaces)}
	must(t, s.call("POST", "/api/v1/namespaces", values{"metadata": values{"name": n.name}}, nil))
	n.enforce("restricted")
	must(t, s.call("POST", n.path("v1", "secrets"), values{"metadata": values{"name": "postgres"}, "stringData": values{"password": "secret"}}, nil))
	eventually.NoError(t, hangsAfter, "the default account", func(context.Context) error { return s.call("GET", n.path("v1", "serviceaccounts/default"), nil, nil) })
	return n
}

func (n namespace) enforce(level string) {
	must(n.t, n.server.call("PATCH", "/api/v1/namespaces/"+n.name, values{"metadata": values{"labels": values{"pod-security.kubernetes.io/enforce": level}}}, nil))
}

func (n namespace) path(version, resource string) string {
	if version == "v1" {
		return "/api/v1/namespaces/" + n.name + "/" + resource
	}
	return "/apis/" + version + "/namespaces/" + n.name + "/" + resource
}

func (n namespace) helm(command string, v values, region string, args ...string) error {
	_, err := n.server.helm.run(v, append([]string{command, "quorate", chartDir, "--namespace=" + n.name, "--set=region=" + region}, args...)...)
	return err
}

// orphan deletes the region's StatefulSet, and leaves its pod.
func (n namespace) orphan() {
	must(n.t, n.server.call("DELETE", n.path("apps/v1", "statefulsets/quorate?propagationPolicy=Orphan"), nil, nil))
	eventually.NoError(n.t, hangsAfter, "the StatefulSet is deleted", func(context.Context) error { return none(n.list("apps/v1", "statefulsets")) })
}

// stored is an object in the API server.
type stored struct {
	Metadata struct {
		Name, UID   string
		Annotations map[string]string
	}
	Data map[string]string
	Spec values
}

func (n namespace) list(version, resource string) map[string]stored {
	var list struct{ Items []stored }
	must(n.t, n.server.call("GET", n.path(version, resource), nil, &list))
	named := map[string]stored{}
	for _, o := range list.Items {
		named[o.Metadata.Name] = o
	}
	return named
}

func none(objects map[string]stored) error {
	for name := range objects {
		return fmt.Errorf("%s is left", name)
	}
	return nil
}

// versions returns the content of what a change of values would change.
func (n namespace) versions() map[string]string {
	all := map[string]string{}
	for resource, version := range map[string]string{"configmaps": "v1", "services": "v1", "statefulsets": "apps/v1"} {
		for name, o := range n.list(version, resource) {
			all[resource+"/"+name] = asJSON(o)
		}
	}
	return all
}

// lasting identifies the claims and the password.
func (n namespace) lasting() map[string]string {
	secret := n.list("v1", "secrets")["postgres"]
	all := map[string]string{"password": secret.Metadata.UID + secret.Data["password"]}
	for name, claim := range n.list("v1", "persistentvolumeclaims") {
		all[name] = claim.Metadata.UID
	}
	return all
}

// admitted waits until the controller has made the pods of these values, tries those of the hooks, and returns lasting.
func (n namespace) admitted(v values, region string) map[string]string {
	t := n.t
	r, err := n.server.helm.render(v, region, "--namespace="+n.name)
	must(t, err)
	// A rolling update waits for pods to run, which these never do.
	must(t, n.server.call("DELETE", n.path("v1", "pods"), nil, nil))
	eventually.NoError(t, hangsAfter, "the pods", func(context.Context) error {
		pods := n.list("v1", "pods")
		for _, p := range r.pods() {
			if _, made := pods[p.Name]; !made && p.hook == "" {
				return fmt.Errorf("%s is missing; events: %v", p.Name, n.events())
			}
			if made := pods[p.Name]; p.hook == "" && !maps.Equal(made.Metadata.Annotations, p.Annotations) {
				_ = n.server.call("DELETE", n.path("v1", "pods/"+p.Name), nil, nil) // the next try shows the result
				return fmt.Errorf("%s has the earlier configuration", p.Name)
			}
		}
		return nil
	})
	objects, err := decodeAll[values](r.text)
	must(t, err)
	const try = "?dryRun=All&fieldValidation=Strict"
	for _, o := range objects {
		switch o["kind"] {
		case "Pod":
			must(t, n.server.call("POST", n.path("v1", "pods"+try), o, nil))
		case "Job":
			o["metadata"].(values)["name"] = "tried"
			must(t, n.server.call("POST", n.path("batch/v1", "jobs"+try), o, nil))
			must(t, n.server.call("POST", n.path("v1", "pods"+try), values{"metadata": o["metadata"], "spec": o["spec"].(values)["template"].(values)["spec"]}, nil))
		}
	}
	return n.lasting()
}

func (n namespace) events() any {
	var list struct{ Items []struct{ Message string } }
	must(n.t, n.server.call("GET", n.path("v1", "events"), nil, &list))
	return list.Items
}

// uninstall checks that the pods go, and that what lasts is as it was.
func (n namespace) uninstall(kept map[string]string) {
	_, err := n.server.helm.run(nil, "uninstall", "quorate", "--namespace="+n.name)
	must(n.t, err)
	eventually.NoError(n.t, hangsAfter, "the pods are deleted", func(context.Context) error { return none(n.list("v1", "pods")) })
	now := n.lasting()
	for name, was := range kept {
		if now[name] != was {
			n.t.Errorf("%s was %s, and is %q", name, was, now[name])
		}
	}
}
