package kubernetes

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/status/site"
)

// The rules of the chart, as docs/decisions/code.md#kubernetes lists them.
// Each violation begins with one of them.
const (
	ruleTLS      = "no port is open without TLS"
	ruleCreate   = "nothing permits a second cluster"
	ruleOnePod   = "a region is one pod"
	ruleKeeps    = "volumes and the password stay"
	ruleIdentity = "an upgrade is checked"
	ruleProbes   = "no probe waits for the server or a quorum"
	ruleSecrets  = "pods and files hold no needless secret"
	ruleOutcome  = "a change succeeds only if the region then works"
	ruleSees     = "the sidecar sees its server"
	ruleDatabase = "the defaults are those of a database"
	ruleWired    = "every port and path leads somewhere"
	ruleAdmits   = "pg_hba.conf is enforced unless the values turn that off"
)

// enforcing is the line of region.yaml that ruleAdmits is about.
const enforcing = "enforce_pg_hba: true"

// The names of the hooks.
const (
	trial  = "quorate-trial"
	check  = "quorate-check"
	await  = "quorate-await"
	doctor = "quorate-doctor"
)

// judge collects the violations in the releases of one file of values.
type judge struct {
	values     values
	members    []config.Region // as the first file listed them
	running    []string
	violations []string
}

func (j *judge) require(holds bool, rule, format string, args ...any) {
	if !holds {
		j.violations = append(j.violations, rule+": "+fmt.Sprintf(format, args...))
	}
}

// violations renders every region of the values, and returns the rules that are broken.
func (h helm) violations(v values) ([]string, error) {
	j := judge{values: v}
	for i, region := range regionsOf(v) {
		name := region["name"].(string)
		r, err := h.render(v, name)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			j.require(strings.Contains(r.text, enforcing), ruleAdmits, "a first installation does not enforce it")
			// helm template finds no installed region. TestAPIServer upgrades one that has the setting off.
			again, err := h.render(v, name, "--is-upgrade")
			if err != nil {
				return nil, err
			}
			j.require(again.text == r.text, ruleKeeps, "an upgrade with the same values changes something")
		}
		j.release(r, name)
	}
	for _, m := range j.members {
		j.require(slices.Contains(j.running, m.Name), ruleWired, "no pod runs member %s", m.Name)
	}
	j.require(len(j.running) == len(j.members), ruleOnePod, "pods run %v", j.running)
	return j.violations, nil
}

func (j *judge) release(r release, region string) {
	j.require(!strings.Contains(r.text, cluster.PermissionFile), ruleCreate, "%s names %s", region, cluster.PermissionFile)
	j.require(len(r.all("Secret"))+len(r.all("PersistentVolumeClaim")) == 0, ruleKeeps, "Helm would own a Secret or a claim in %s", region)
	j.require(r.named("StatefulSet", "quorate").Spec.Replicas == 1, ruleOnePod, "%s has another number", region)
	for _, set := range r.all("StatefulSet") {
		j.require(set.Spec.Retention == nil, ruleKeeps, "%s may delete its claims", set.Metadata.Name)
		j.require(set.Spec.Policy == "Parallel", ruleOutcome, "a pod of %s that is not ready is never replaced", set.Metadata.Name)
	}
	for _, s := range r.all("Service") {
		j.service(r, s)
	}
	hooks := map[string]string{}
	for _, p := range r.pods() {
		j.require(p.MountsToken != nil && !*p.MountsToken, ruleSecrets, "%s gets a token of the API", p.Name)
		for _, c := range slices.Concat(p.InitContainers, p.Containers) {
			j.requests(p, c)
		}
		switch {
		case p.hook == "":
			j.member(r, p)
			continue
		case p.Name == trial:
			j.trial(r, p)
		default:
			j.hook(r, p, region)
		}
		hooks[p.Name] = p.hook
	}
	j.require(maps.Equal(hooks, map[string]string{trial: "pre-install,pre-upgrade", check: "pre-upgrade", await: "post-install,post-upgrade,post-rollback", doctor: "test"}),
		ruleOutcome, "the hooks are %v", hooks)
	j.apart(r)
}

func (j *judge) service(r release, s object) {
	name := s.Metadata.Name
	j.require(s.Spec.Type == "ClusterIP" || !answersPlain(j.values) && name != "quorate-admin", ruleTLS, "Service %s has type %s", name, s.Spec.Type)
	j.require(s.Spec.PublishNotReady || name == "quorate" && s.Spec.Selector["app"] == "quorate-gateway", ruleProbes, "Service %s waits for a ready pod", name)
	for _, port := range s.Spec.Ports {
		pods, target := r.endpoints(name, port.Port)
		j.require(len(pods) > 0, ruleWired, "Service %s selects no pod", name)
		for _, p := range pods {
			j.require(p.port(strconv.Itoa(target)) != 0, ruleWired, "Service %s leads to port %d, which %s lacks", name, target, p.Name)
		}
	}
}

func (j *judge) member(r release, p pod) {
	text := r.file(p)
	cfg, err := config.Parse(p.flag("config"), []byte(text))
	if j.require(err == nil, ruleWired, "%s: %v", p.Name, err); err != nil {
		return
	}
	if j.members == nil {
		j.members = cfg.Regions
	}
	j.running = append(j.running, cfg.Region)
	j.require(slices.Equal(cfg.Regions, j.members), ruleWired, "%s lists other members", cfg.Region)
	j.require(!strings.Contains(text, "password"), ruleSecrets, "the file of %s has a password", cfg.Region)
	j.require(p.Annotations["quorate/configuration"] != "", ruleWired, "a new file would not restart %s", cfg.Region)
	j.require(cfg.Own().HasDatabase() == (len(p.Containers) == 2), ruleWired, "%s has %d containers", cfg.Region, len(p.Containers))
	j.require(p.volumeOf(cfg.DataDir).lasting, ruleKeeps, "data_dir of %s is in no claim", cfg.Region)
	j.require(len(p.InitContainers) == 0, ruleProbes, "%s has an init container", p.Name)
	_, inPod := p.Containers[0].variable(site.PodVariable)
	j.require(inPod, ruleWired, "the fixes of %s would name systemctl", cfg.Region)
	if len(p.Containers) == 2 {
		j.server(p)
	}
	j.probes(p, cfg)
	j.ports(r, p, cfg)
	j.passedOn(p, cfg)

	tls := j.values["tls"].(values)
	j.require(cfg.TLS.Enabled() == (tls["insecure"] != true) && cfg.Unstated(true, nil) == nil && cfg.TLS.AllowPlain == (tls["allowPlain"] == true), ruleTLS, "%s has tls %+v", cfg.Region, cfg.TLS)
	if cfg.TLS.Enabled() {
		for _, file := range []string{cfg.TLS.CA, cfg.TLS.Cert, cfg.TLS.Key} {
			j.certificate(r, p, file, cfg.Region)
		}
	}
}

func (j *judge) probes(p pod, cfg config.Config) {
	sidecar := p.Containers[0]
	ready := "/healthz"
	if cfg.Own().IsGateway() { // it has neither server nor vote, and its readiness only directs clients
		ready = "/readyz"
	}
	asks := func(q *probe, path string) bool {
		return q != nil && q.Get.Path == path && cfg.Listen.Probes == fmt.Sprint("0.0.0.0:", p.port(q.Get.Port))
	}
	j.require(asks(sidecar.Liveness, "/healthz") && asks(sidecar.Readiness, ready),
		ruleProbes, "%s has liveness %v and readiness %v", cfg.Region, sidecar.Liveness, sidecar.Readiness)
	j.require(asks(sidecar.Startup, "/healthz") && sidecar.Startup.Period*sidecar.Startup.Failures >= 1800,
		ruleDatabase, "%s is killed while it reads a large log: its startup probe is %v", cfg.Region, sidecar.Startup)
	for _, c := range p.Containers[1:] {
		j.require(c.Liveness == nil && c.Readiness == nil && c.Startup == nil, ruleProbes, "container %s has a probe", c.Name)
	}
}

func portOf(address string) int {
	_, port, _ := net.SplitHostPort(address)
	n, _ := strconv.Atoi(port)
	return n
}

func (j *judge) ports(r release, p pod, cfg config.Config) {
	l := cfg.Listen
	listening := slices.DeleteFunc([]string{l.Peer, l.Admin, l.Probes, l.Postgres, l.PostgresRead}, func(address string) bool { return address == "" })
	j.require(len(listening) == len(p.Containers[0].Ports), ruleWired, "%s listens at %v, and declares %v", cfg.Region, listening, p.Containers[0].Ports)
	for _, address := range listening {
		j.require(p.port(strings.TrimPrefix(address, "0.0.0.0:")) != 0, ruleWired, "%s does not expose %s", cfg.Region, address)
	}
	leads := func(service string, port int, listen string) (pods []pod) {
		pods, target := r.endpoints(service, port)
		j.require(target == portOf(listen), ruleWired, "%s:%d leads to port %d, and %s listens at %q", service, port, target, cfg.Region, listen)
		return pods
	}
	peers := leads(p.peerService(), portOf(cfg.Own().Peer), l.Peer)
	j.require(len(peers) == 1 && peers[0].Name == p.Name, ruleWired, "the address of %s leads to other pods", cfg.Region)
	hasGateways := r.named("StatefulSet", "quorate-gateway").Kind != ""
	writes := slices.ContainsFunc(leads("quorate", 5432, l.Postgres), func(q pod) bool { return q.Name == p.Name })
	j.require(writes == (cfg.Own().IsGateway() == hasGateways), ruleWired, "Service quorate selects %s: %v", cfg.Region, writes)
	if !cfg.Own().IsGateway() {
		leads("quorate-read", 5432, l.PostgresRead)
		leads("quorate-admin", 7461, l.Admin)
	}
}

// passedOn checks the settings that draw gives to config and backup.
func (j *judge) passedOn(p pod, cfg config.Config) {
	if settings, _ := j.values["config"].(values); settings["rewind"] != nil {
		j.require(cfg.Rewind.RowsMax == 2_000_000 && !cfg.ReplicateRoles && cfg.PeerCompression == config.CompressionOff, ruleWired, "%s lacks a setting of config", cfg.Region)
	}
	backup, _ := j.values["backup"].(values)
	store, _ := backup["store"].(string)
	if !cfg.Own().HasDatabase() {
		store = ""
		j.require(p.volumeOf("/etc/quorate-backup").Name == "", ruleSecrets, "%s has the keys of backups", cfg.Region)
	}
	j.require(cfg.Backup.Store == store, ruleWired, "%s stores backups in %q", cfg.Region, cfg.Backup.Store)
	j.require(!strings.HasPrefix(store, "/") || p.volumeOf(store).Claim.Name != "", ruleWired, "%s has not mounted its store", cfg.Region)
	j.require(cfg.Backup.IdentityFile == "" || p.volumeOf(cfg.Backup.IdentityFile).Secret.Name != "", ruleWired, "%s has not mounted identity_file", cfg.Region)
}

// certificate checks that a file is in the Secret of a holder.
func (j *judge) certificate(r release, p pod, file, holder string) {
	secret := p.volumeOf(file).Secret.Name
	if own, ok := j.values["tls"].(values)["secret"].(string); ok {
		suffix := map[string]string{"quorate-0": "", check: "-paxosctl", await: "-paxosctl", doctor: "-paxosctl"}
		want, known := suffix[p.Name]
		if !known {
			want = strings.TrimPrefix(p.Name, "quorate")
		}
		j.require(secret == own+want, ruleWired, "%s of %s is in Secret %q", file, p.Name, secret)
		return
	}
	j.require(slices.ContainsFunc(r.all("Certificate"), func(c object) bool {
		return c.Spec.SecretName == secret && slices.Equal(c.Spec.URIs, []string{"quorate://shop/" + holder})
	}), ruleWired, "no Certificate for %s makes %s of %s", holder, file, p.Name)
}

func (j *judge) hook(r release, p pod, region string) {
	service, _, _ := net.SplitHostPort(p.flag("addr"))
	asked, _ := r.endpoints(service, portOf(p.flag("addr")))
	if j.require(len(asked) == 1 && asked[0].Name == "quorate-0", ruleWired, "%s asks %q", p.Name, p.flag("addr")); len(asked) != 1 {
		return
	}
	if !answersPlain(j.values) {
		j.certificate(r, p, p.flag("cert"), "role/read")
	}
	if p.Name == await {
		revision := asked[0].Annotations["quorate/revision"]
		_, told := asked[0].Containers[0].variable(site.RevisionVariable)
		j.require(told && revision != "" && p.flag("revision") == revision && slices.Contains(p.arguments(), region),
			ruleOutcome, "the old pod could answer %v", p.arguments())
	}
	if p.Name == check {
		hasServer := len(asked[0].Containers) == 2
		j.require(p.flag("cluster") == "shop" && slices.Contains(p.arguments(), region) && (p.flag("postgres") == "18") == hasServer, ruleIdentity, "the Job runs %v", p.arguments())
	}
}
