package site

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"quorate/sidecar/host/fixes"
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

// upgradeRelease is the only way to change the files and programs of a pod.
const upgradeRelease = "helm upgrade quorate CHART -f VALUES --set region=REGION"

// clusterCommands are the commands of paxosctl that ask a cluster, and so must run beside a sidecar.
var clusterCommands = []string{"backup", "cluster", "doctor", "history", "leader", "log", "member", "recover", "replay", "shard", "slot", "status", "trace", "verify"}

// inPod prints a fix for this site's pod. The commands name no namespace: as on a machine, the operator goes to the region first.
func (s Site) inPod(f fixes.Fix) string {
	var (
		inSidecar  = "kubectl exec " + s.Pod + " -c quorate -- "
		inServer   = "kubectl exec " + s.Pod + " -c postgres -- "
		sidecarLog = "kubectl logs " + s.Pod + " -c quorate"
		serverLog  = "kubectl logs " + s.Pod + " -c postgres"
		describe   = "kubectl describe pod " + s.Pod
		restart    = "kubectl delete pod " + s.Pod
	)
	switch f.Kind {
	case fixes.ShowLog:
		return sidecarLog + " --tail 50"
	case fixes.ShowRecentLog:
		return sidecarLog + " --since " + f.Args[0] + "m"
	case fixes.SearchLog:
		return sidecarLog + " | grep -E '" + f.Args[0] + "' | tail -n 50"
	case fixes.SearchServerLog:
		return serverLog + " | grep '" + f.Args[0] + "'"
	case fixes.ShowServerLoad:
		return "kubectl top pod " + s.Pod + " --containers"
	case fixes.CheckNetwork:
		return sidecarLog + " --tail 50" + strings.TrimPrefix(f.String(), fixes.ShowLog.Text())
	case fixes.CheckServer:
		return inSidecar + "quorate check --config /etc/quorate/region.yaml"
	case fixes.ShowAuthority:
		return inSidecar + "sha256sum " + s.podCertificates() + "/ca.crt"
	case fixes.ShowCertificates:
		return inSidecar + "paxosctl cert show " + s.podCertificates() + "/tls.crt"

	case fixes.StartSidecar, fixes.StartServer:
		return describe
	case fixes.ReviveSidecar:
		return describe + "; " + sidecarLog + " --tail 50"
	case fixes.ReviveServer:
		return describe + "; " + serverLog + " --tail 50"
	case fixes.RestartSidecar, fixes.RestartServer:
		return restart
	case fixes.ReloadServer:
		return inServer + `psql -d postgres -c "SELECT pg_reload_conf()"`
	case fixes.StopForUpgrade:
		return "kubectl scale statefulset quorate --replicas=0 # in that region, before you upgrade it"
	case fixes.DisableRegion, fixes.Uninstall:
		return "helm uninstall quorate"

	case fixes.UpgradeSidecar:
		return upgradeRelease + " # with a newer sidecar.image"
	case fixes.UpgradeServerMinor:
		return upgradeRelease + " # with the same postgres.image in all regions"
	case fixes.UpgradeServerMajor:
		return upgradeRelease + ` # see "A new major version of PostgreSQL" in docs/guides/kubernetes.md`
	case fixes.InstallPrograms:
		return upgradeRelease + " # with a sidecar.image that is built on PostgreSQL " + f.Args[0]
	case fixes.LoadBBR:
		return restart + " # after you have loaded the kernel module tcp_bbr on the nodes"

	case fixes.CorrectConfig:
		return upgradeRelease + " # after you have corrected the values"
	case fixes.EditConfig:
		return upgradeRelease + " # first, in the values: " + f.Args[0]
	case fixes.AddSetting:
		return upgradeRelease + " # with config: {" + f.Args[0] + "}"
	case fixes.RefusePlain:
		return upgradeRelease + " # without tls.allowPlain"
	case fixes.CorrectDSN:
		return serverLog + " --tail 50 # pg_hba.conf must trust the role postgres at 127.0.0.1"
	case fixes.MoveDataDir:
		return "kubectl delete pvc log-" + s.Pod + " --wait=false; " + restart + " # this deletes data_dir and the log"
	case fixes.PermitCreation:
		return inSidecar + "touch " + f.Args[1]

	case fixes.RunPsql:
		if f.Args[0] == "-d" {
			return inServer + f.String()
		}
	case fixes.RunPaxosctl:
		if slices.Contains(clusterCommands, strings.TrimRightFunc(f.Args[0], unicode.IsPunct)) {
			return inSidecar + f.String()
		}
	case fixes.ShowFile:
		return inSidecar + "cat " + f.Args[0]
	case fixes.ShowDisks:
		return inSidecar + f.String()
	}
	return f.String()
}

// podCertificates is the directory in which the chart mounts the certificates of this site's pod.
func (s Site) podCertificates() string {
	if gatewaySuffix.MatchString(s.Pod) {
		return "/etc/quorate-tls/" + s.Pod
	}
	return "/etc/quorate-tls"
}
