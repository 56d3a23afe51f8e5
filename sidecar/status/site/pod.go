package site

import (
	"cmp"
	"regexp"
	"strings"
)

const (
	// PodVariable names the pod of the Helm chart in which a sidecar runs.
	PodVariable = "QUORATE_POD"
	// RevisionVariable holds any text by which a deployment tells a new sidecar from the one that it replaces.
	RevisionVariable = "QUORATE_REVISION"
)

var (
	podName       = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]*$`)
	gatewaySuffix = regexp.MustCompile(`-gateway-[0-9]+$`)
)

// PodOf returns the name that the Helm chart gives to the pod of a member.
func PodOf(member string) string { return "quorate" + cmp.Or(gatewaySuffix.FindString(member), "-0") }

// Commands for a pod. A pod's files and programs change only with the chart's values.
const (
	upgradeRelease = "helm upgrade quorate CHART -f VALUES --set region=REGION"
	inSidecar      = "kubectl exec {pod} -c quorate -- "
	inServer       = "kubectl exec {pod} -c postgres -- "
	sidecarLog     = "kubectl logs {pod} -c quorate"
	serverLog      = "kubectl logs {pod} -c postgres"
	describePod    = "kubectl describe pod {pod}"
)

type podCommand struct {
	usual *regexp.Regexp
	inPod string // a template, as for Regexp.Expand
}

func inPod(usual, template string) podCommand { return podCommand{regexp.MustCompile(usual), template} }

// podCommands are applied in this order, so a whole fix comes before the commands that it consists of.
var podCommands = []podCommand{
	inPod(`apt install \./quorate_\S+ && systemctl restart quorate`, upgradeRelease+" # with a newer sidecar.image"),
	inPod(`apt install --only-upgrade .*`, upgradeRelease+" # with the same postgres.image in all regions"),
	inPod(`apt install postgresql-MAJOR .*`, upgradeRelease+` # see "A new major version of PostgreSQL" in docs/guides/kubernetes.md`),
	inPod(`apt install postgresql-client-(\S+) # .*`, upgradeRelease+" # with a sidecar.image that is built on PostgreSQL ${1}"),
	inPod(`sudo modprobe tcp_bbr .*`, "kubectl delete pod {pod} # after you have loaded the kernel module tcp_bbr on the nodes"),
	inPod(`sed -i '/allow_plain/d' .*`, upgradeRelease+" # without tls.allowPlain"),
	inPod(`echo '([^']*)' >>/etc/quorate/region\.yaml`, upgradeRelease+" # with config: {${1}}"),
	inPod(`sudoedit /etc/quorate/region\.yaml # `, upgradeRelease+" # first, in the values: "),
	inPod(`sudoedit /etc/quorate/region\.yaml`, upgradeRelease+" # after you have corrected the values"),
	inPod(`correct postgres\.dsn in \S+, then run systemctl restart quorate`, serverLog+" --tail 50 # pg_hba.conf must trust the role postgres at 127.0.0.1"),
	inPod(`systemctl disable --now quorate(?: && sudo .*| postgresql)`, "helm uninstall quorate"),
	inPod(`systemctl stop quorate # .*`, "kubectl scale statefulset quorate --replicas=0 # in that region, before you upgrade it"),
	inPod(`systemctl stop quorate; mv .*`, "kubectl delete pvc log-{pod} --wait=false; kubectl delete pod {pod} # this deletes data_dir and the log"),
	inPod(`systemctl status postgresql; top`, "kubectl top pod {pod} --containers"),
	inPod(`systemctl status postgresql; systemctl start postgresql.*`, describePod+"; "+serverLog+" --tail 50"),
	inPod(`systemctl status quorate; journalctl -u quorate -n 50; systemctl start quorate`, describePod+"; "+sidecarLog+" --tail 50"),
	inPod(`systemctl start (?:quorate|postgresql)\b`, describePod),
	inPod(`systemctl reload postgresql`, inServer+`psql -d postgres -c "SELECT pg_reload_conf()"`),
	inPod(`systemctl restart (?:quorate|postgresql)\b`, "kubectl delete pod {pod}"),
	inPod(`journalctl -u quorate --grep ('[^']*') -n ([0-9]+)`, sidecarLog+" | grep -E ${1} | tail -n ${2}"),
	inPod(`journalctl -u quorate --since -([0-9]+)min`, sidecarLog+" --since ${1}m"),
	inPod(`journalctl -u quorate -n ([0-9]+)`, sidecarLog+" --tail ${1}"),
	inPod(`grep -r ('[^']*') /var/log/postgresql`, serverLog+" | grep ${1}"),
	inPod(`sudo install -d .* && sudo (touch )`, inSidecar+"${1}"),
	inPod(`sudo -u postgres (quorate )`, inSidecar+"${1}"),
	inPod(`^(psql -d )`, inServer+"${1}"),
	inPod(`^less `, inSidecar+"cat "),
	inPod(`^(df -h|paxosctl (?:backup|cluster|doctor|history|leader|log|member|recover|replay|shard|slot|status|trace|verify)\b)`, inSidecar+"${1}"),
	inPod(`(sha256sum) /etc/quorate/(ca\.crt)`, inSidecar+"${1} {certificates}/${2}"),
	inPod(`(paxosctl cert show) /etc/quorate/\*\.crt`, inSidecar+"${1} {certificates}/tls.crt"),
}

// rewriteForPod is Rewrite for a pod. The commands name no namespace: as on a machine, the operator goes to the region first.
func (s Site) rewriteForPod(text string) string {
	certificates := "/etc/quorate-tls"
	if gatewaySuffix.MatchString(s.Pod) {
		certificates += "/" + s.Pod
	}
	names := strings.NewReplacer("{pod}", literal(s.Pod), "{certificates}", literal(certificates))
	for _, c := range podCommands {
		if c.usual.MatchString(text) {
			text = c.usual.ReplaceAllString(text, names.Replace(c.inPod))
		}
	}
	return text
}
