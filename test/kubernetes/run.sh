#!/usr/bin/env bash
# Three regions and a gateway by the Helm chart, each region in a namespace of the Kubernetes cluster that kubectl reaches.
# A client writes throughout, and every commit that it saw acknowledged must be there at the end. Takes about ten minutes.
#
# run.sh [VERSION]   The regions begin with PostgreSQL OLD (by default 15), and are upgraded to VERSION (by default 18). The
#                    nodes must have or find the images postgres:N and quorate:N of both (see make image).
#
#   FROM=STEP          leaves out the steps between the installation and that one
#   KEEP=1             leaves the namespaces behind after a failure
#   VOLUMES=DIRECTORY  without a StorageClass, makes the volumes there, on the only node
#
# It needs Helm 4, the cluster's DNS and an administrator's rights. The backup store is a directory in /tmp of one node, so all
# pods run there. That node is cordoned for half a minute, and only the test's pods are evicted from it.
set -euo pipefail
cd "$(dirname "$0")/../.."
steps=(leader processes password volume drain rollback major backup uninstall)
new=${1:-18} old=${OLD:-15}
fail() { echo "test-kubernetes: $*" >&2; exit 1; }
say() { echo "$(date +%T) $*"; }
command -v kubectl >/dev/null || fail "needs kubectl, and a cluster that it reaches"
command -v helm >/dev/null || fail "needs helm; test/kubernetes/fetch.sh helm prints a directory that has it"
[ "$old" -lt "$new" ] || fail "OLD=$old is not older than version $new"
[[ " ${steps[*]} " == *" ${FROM:=${steps[0]}} "* ]] || fail "FROM must be one of: ${steps[*]}"
space=quorate-test-$$
work=$(mktemp -d)
password=first cordoned='' node=''

# kube N ARGUMENT…: in the namespace of region N. The client's is number 0.
kube() { kubectl --namespace "$space-$1" "${@:2}"; }
sidecar() { kube "$1" exec quorate-0 -c quorate -- "${@:2}"; }
server() { kube "$1" exec quorate-0 -c postgres -- "${@:2}"; }
client() { kube 0 exec client -- "$@"; }
pod_id() { kube "$1" get pod quorate-0 -o jsonpath='{.metadata.uid}'; }
# sql N ROLE PASSWORD STATEMENT: as an application in region N.
sql() { client env PGPASSWORD="$3" psql -qAt "host=quorate.$space-$1 user=$2 dbname=app sslmode=require" -c "$4"; }

clean() {
	local result=$? n
	set +e
	[ -z "$cordoned" ] || kubectl uncordon "$node" >/dev/null
	if [ $result != 0 ]; then
		tail -n 20 "$work/last"
		for n in 1 2 3; do
			echo "== region r$n"
			kube $n get pods,pvc
			kube $n logs -l app=quorate-hook --prefix --tail 10
			kube $n logs quorate-0 --all-containers --prefix --tail 15
		done
		[ -z "${KEEP:-}" ] || { echo "left behind: $work, and what has the label quorate-test=$space"; exit $result; }
	fi >&2
	client find /backups -mindepth 1 -delete 2>/dev/null
	kubectl delete --wait=false ns,pv -l "quorate-test=$space" >/dev/null
	rm -rf "$work"
	exit $result
}
trap clean EXIT

# quietly COMMAND…: its output is shown only if the test fails.
quietly() { "$@" >"$work/last" 2>&1; }

# eventually WHAT COMMAND…
eventually() {
	local deadline=$((SECONDS + 300))
	until quietly "${@:2}"; do
		[ $SECONDS -lt $deadline ] || fail "not within five minutes: $1"
		sleep 2
	done
}

# refused TEXT COMMAND…: the command fails, and says why.
refused() {
	! quietly "${@:2}" || fail "this should have failed: ${*:2}"
	grep -qF -- "$1" "$work/last" || fail "${*:2} has failed without saying: $1"
}

# together COMMAND: runs it for the three regions side by side.
together() {
	local n jobs=()
	for n in 1 2 3; do
		"$1" $n &
		jobs+=($!)
	done
	for n in "${jobs[@]}"; do wait "$n"; done
}

# release N ARGUMENT…: installs or upgrades a region.
release() {
	helm --namespace "$space-$1" upgrade --install quorate deploy/kubernetes/chart -f "$work/values.yaml" -f "$work/version.yaml" \
		--set "region=r$1" --timeout 8m "${@:2}" >/dev/null
}

# version N [SETTINGS]: the values of the following releases.
version() { echo "{postgres: {version: $1, image: 'postgres:$1', directory: server-$1, ${2:-}}, sidecar: {image: 'quorate:$1'}}" >"$work/version.yaml"; }

# volume N CLAIM SOURCE: makes a volume for a claim in namespace N.
volume() {
	local affinity=
	[ -z "$node" ] || affinity="nodeAffinity: {required: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [$node]}]}]}}"
	kubectl create -f - >/dev/null <<-END
		--- # or kubectl takes it for JSON
		{apiVersion: v1, kind: PersistentVolume, metadata: {generateName: $space-, labels: {quorate-test: $space}}, spec: {$3,
		  capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], storageClassName: "", claimRef: {namespace: $space-$1, name: $2}, $affinity}}
	END
}

# own_volumes N CLAIM…: what a StorageClass would make.
own_volumes() {
	local claim
	[ -n "${VOLUMES:-}" ] || return 0
	mkdir -p "$VOLUMES"
	for claim in "${@:2}"; do volume "$1" "$claim" "local: {path: $(mktemp -d "$VOLUMES/$space-XXXXXX")}"; done
}

# namespace N SOURCE: a namespace with a claim on the backup store.
namespace() {
	volume "$1" backups "$2"
	kubectl create -f - >/dev/null <<-END
		---
		{apiVersion: v1, kind: Namespace, metadata: {name: $space-$1, labels: {quorate-test: $space, pod-security.kubernetes.io/enforce: restricted}}}
		---
		{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups, namespace: $space-$1},
		  spec: {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}}
	END
	eventually "the namespace's account" kube "$1" get serviceaccount default
}

# certify N SECRET HOLDER…: a Secret with a certificate from paxosctl cert issue.
certify() {
	local dir=$work/$1-$2
	bin/paxosctl cert issue --ca-dir "$work/ca" --out "$dir" "${@:3}" >/dev/null
	kube "$1" create secret generic "$2" --from-file="$work/ca/ca.crt" \
		--from-file=tls.crt="$(ls "$dir"/*.key | sed 's/key$/crt/')" --from-file=tls.key="$(ls "$dir"/*.key)" >/dev/null
}

start_client() {
	namespace 0 "hostPath: {path: /tmp/$space, type: DirectoryOrCreate}"
	kube 0 create secret generic keys --from-file="$work/ca/ca.crt" --from-file="$work/backup.key" --from-file=test/kubernetes/writer.sh >/dev/null
	kube 0 create -f - >/dev/null <<-END
		---
		{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {terminationGracePeriodSeconds: 1, enableServiceLinks: false,
		  securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, seccompProfile: {type: RuntimeDefault}},
		  containers: [{name: client, image: "quorate:$new", command: [bash, /keys/writer.sh, "quorate.$space-1,quorate.$space-2,quorate.$space-3"],
		    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}},
		    volumeMounts: [{name: keys, mountPath: /keys}, {name: backups, mountPath: /backups}]}],
		  volumes: [{name: keys, secret: {secretName: keys}}, {name: backups, persistentVolumeClaim: {claimName: backups}}]}}
	END
	kube 0 wait --for=condition=Ready pod/client --timeout=5m >/dev/null
	node=$(kube 0 get pod client -o jsonpath='{.spec.nodeName}')
}

prepare() {
	namespace "$1" "local: {path: /tmp/$space}"
	kube "$1" create secret generic postgres --from-literal=password=$password >/dev/null
	certify "$1" quorate-tls --region "r$1"
	certify "$1" quorate-tls-paxosctl --role read
	own_volumes "$1" server-quorate-0 log-quorate-0
}

well() { eventually "paxosctl doctor finds nothing" sidecar 1 paxosctl doctor; }
leads() { [ "$(sidecar "$1" paxosctl leader)" = "r$1" ]; }

# can_lead N: a region takes writes, and region N is that one or a healthy voter that follows.
can_lead() {
	local status
	status=$(sidecar "$1" paxosctl status) || true # it may fail because of another region
	echo "$status"
	grep -qE '^r[0-9] .* leading ' <<<"$status" && grep -qE "^r$1 .*(follower +following|leader +leading) .* ok" <<<"$status"
}

lead() {
	eventually "r$1 is ready to lead" can_lead "$1"
	leads "$1" || quietly sidecar "$1" paxosctl leader transfer --to "r$1" || fail "the transfer to r$1"
	eventually "r$1 leads" leads "$1"
}

acknowledged() { client cat /tmp/acknowledged; }
more_than() { [ "$(acknowledged | wc -l)" -gt "$1" ]; }
writes_go_on() { eventually "the client's commits are acknowledged" more_than "$(acknowledged | wc -l)"; }

# holds FILE COMMAND…: the command, a psql, finds every id that the file lists.
holds() {
	"${@:2}" -Atc 'SELECT id FROM orders' | sort >"$work/found"
	local missing
	missing=$(sort "$1" | comm -23 - "$work/found")
	[ -s "$1" ] && [ -z "$missing" ] || { echo "acknowledged, and missing:" $missing; return 1; }
}

nothing_is_lost() {
	local n
	acknowledged >"$work/acknowledged"
	for n in 1 2 3; do eventually "r$n has every acknowledged commit" holds "$work/acknowledged" server $n psql app; done
}

has_restarted() { [ "$(kube "$1" get pod quorate-0 -o jsonpath='{.status.containerStatuses[?(@.name=="postgres")].restartCount}')" -gt 0 ]; }

step_install() {
	bin/paxosctl cert init "$space" --ca-dir "$work/ca" >/dev/null
	cat >"$work/values.yaml" <<-END
		cluster: $space
		regions:
		  - {name: r1, peer: "quorate-peers.$space-1:7460", disruptionBudget: true, gateways: 1}
		  - {name: r2, peer: "quorate-peers.$space-2:7460", disruptionBudget: true}
		  - {name: r3, peer: "quorate-peers.$space-3:7460"}
		tls: {secret: quorate-tls}
		postgres: {storage: 10Gi}
		backup: {store: /backups, claim: backups, recipients: [$(bin/paxosctl backup keygen "$work/backup.key" 2>/dev/null)]}
		awaitSeconds: 400
	END
	version "$old"
	start_client
	together prepare
	certify 1 quorate-tls-gateway-0 --region r1-gateway-0
	own_volumes 1 log-quorate-gateway-0

	say "  a first start fails half way in r3, and the other regions are installed without it"
	release 3 --set postgres.settings.shared_preload_libraries=missing --no-hooks
	release 2 &
	release 1
	wait $!
	eventually "r3's first start fails" has_restarted 3
	say "  the value is corrected"
	release 3
	well
	quietly helm --namespace "$space-1" test quorate --logs || fail "helm test"
	sql 2 postgres $password "CREATE ROLE shop LOGIN PASSWORD 'secret'; CREATE TABLE orders (id bigint PRIMARY KEY); GRANT ALL ON orders TO shop"
	eventually "the gateway takes clients" sql 1 shop secret 'SELECT 1'
	client touch /tmp/write
}

step_leader() {
	lead 2
	local sessions
	sessions=$(client cat /tmp/sessions)
	kube 2 delete pod quorate-0 >/dev/null
	writes_go_on
	[ "$(client cat /tmp/sessions)" = "$sessions" ] || fail "the session through the gateway has ended: $(kube 0 logs client --tail 5)"
}

step_processes() {
	local data=/var/lib/postgresql/data/server-$old postmaster
	refused "Connection refused" client psql "host=$(kube 3 get pod quorate-0 -o jsonpath='{.status.podIP}') user=shop dbname=app"
	refused "TLS" client env PGPASSWORD=secret psql "host=quorate.$space-3 user=shop dbname=app sslmode=disable"
	postmaster=$(sidecar 3 head -n 1 "$data/postmaster.pid")
	[ "$(sidecar 3 cat "/proc/$postmaster/comm")" = postgres ] || fail "the sidecar does not see the server's processes"
	sidecar 3 sh -c "head -qc 1 $data/pg_wal/0*" >/dev/null || fail "the sidecar cannot read the WAL"
	refused "Read-only file system" sidecar 3 touch "$data/written"

	server 3 bash -c '(sleep 1; exit 2) >/dev/null 2>&1 &'
	sleep 3
	kube 3 logs quorate-0 -c postgres >"$work/last"
	! grep -q 'exited with exit code 2' "$work/last" || fail "the server has taken the end of an orphan for a crash"

	say "  the server is killed, and its process id has been given to another process"
	quietly server 3 bash -c "sed -i '1s/.*/1/' $data/postmaster.pid && kill -9 $postmaster" || true # it may die with the container
	eventually "the server's container is restarted" has_restarted 3
}

# As "Change the superuser's password" in docs/guides/kubernetes.md says.
step_password() {
	local former=$password n
	password=second
	lead 2
	for n in 1 2 3; do
		kube $n create secret generic postgres --from-literal=password=$password --dry-run=client -o yaml | kube $n replace -f - >/dev/null
	done
	printf '%s\n' $password $password | quietly kube 2 exec -i quorate-0 -c postgres -- psql app -c '\password postgres'
	for n in 1 3; do only_accepts $n "$former"; done
}

# only_accepts N OTHER: when region N leads, the superuser's password is accepted, and the other one is not.
only_accepts() {
	lead "$1"
	eventually "r$1 accepts the password" sql "$1" postgres $password 'SELECT 1'
	refused "password authentication failed" sql "$1" postgres "$2" 'SELECT 1'
}

# As "A volume is lost" says.
step_volume() {
	lead 2
	kube 3 delete pvc server-quorate-0 log-quorate-0 --wait=false >/dev/null
	own_volumes 3 server-quorate-0 log-quorate-0
	kube 3 delete pod quorate-0 >/dev/null
	well
	only_accepts 3 wrong
}

step_drain() {
	lead 3
	local kept evicted
	kept="$(pod_id 1) $(pod_id 2)" evicted=$(pod_id 3) cordoned=yes
	refused "disruption budget" kubectl drain "$node" --pod-selector "quorate/cluster=$space" --delete-emptydir-data --timeout 10s
	is_replaced() { [ "$(pod_id 3)" != "$evicted" ]; }
	eventually "r3 is evicted" is_replaced
	writes_go_on
	[ "$(pod_id 1) $(pod_id 2)" = "$kept" ] || fail "the drain has evicted a region with a budget"
	kubectl uncordon "$node" >/dev/null
	cordoned=
}

step_rollback() {
	lead 2
	local before good
	before=$(pod_id 3)
	good=$(helm --namespace "$space-3" get metadata quorate | sed -n 's/^REVISION: //p')
	say "  settings that the sidecar would refuse"
	refused "max_slot_wal_keep_size is" release 3 --set postgres.settings.max_slot_wal_keep_size=50GB
	refused "lease_duration" release 3 --set config.consensus.lease_duration=soon
	[ "$(pod_id 3)" = "$before" ] || fail "a refused upgrade has replaced the pod"

	say "  a pod that no node has room for"
	refused "does not work" release 3 --set postgres.resources.requests.memory=1000Ti --set awaitSeconds=5
	refused "fix: kubectl describe pod quorate-0" sidecar 2 paxosctl doctor
	! grep -E 'systemctl|journalctl' "$work/last" || fail "paxosctl doctor names a program that no pod has"
	writes_go_on
	say "  the rollback"
	helm --namespace "$space-3" rollback quorate "$good" --timeout 8m >/dev/null
	works 3
}

# works N: without waiting, because Helm has reported success.
works() {
	sidecar "$1" paxosctl status >"$work/last"
	grep -qE "^r$1 .* (following|leading) .* ok" "$work/last" || fail "Helm has reported success, and r$1 does not work"
}

step_major() {
	local n
	lead 1
	version "$new" "upgradeFrom: $old"
	for n in 3 2 1; do
		say "  r$n"
		release $n --wait
		works $n
		[ "$(server $n psql app -Atc "SELECT current_setting('server_version_num')::int / 10000")" = "$new" ] || fail "r$n does not run version $new"
		writes_go_on
	done
	version "$new"
}

# As "Restore a backup" says.
step_backup() {
	acknowledged >"$work/archived"
	quietly sidecar 1 paxosctl backup now --log-only
	quietly client bash -ec 'initdb --no-sync /tmp/spare; pg_ctl -D /tmp/spare -l /tmp/spare.log -o --listen_addresses=127.0.0.1 start
		quorate restore --from /backups --identity /keys/backup.key --ca /keys/ca.crt --latest --into "host=127.0.0.1 user=postgres dbname=restored"'
	holds "$work/archived" client psql restored || fail "the restored database lacks commits"
	client pg_ctl -D /tmp/spare -m immediate stop >/dev/null
}

uninstall() {
	helm --namespace "$space-$1" uninstall quorate >/dev/null
	kube "$1" wait --for=delete pod -l 'app in (quorate, quorate-gateway)' --timeout=5m >/dev/null
	[ -z "$(kube "$1" get statefulsets,services,poddisruptionbudgets -o name)" ] || fail "helm uninstall has left objects in r$1"
	kube "$1" get pvc/server-quorate-0 pvc/log-quorate-0 secret/postgres >/dev/null
}

step_uninstall() {
	together uninstall
	say "  the regions are installed again, on the volumes that were kept"
	together release
	eventually "helm test" helm --namespace "$space-3" test quorate --logs
}

begun=
for step in install "${steps[@]}"; do
	[ "$step" != "$FROM" ] || begun=yes
	[ -n "$begun" ] || [ "$step" = install ] || continue
	say "$step"
	"step_$step"
	well
	writes_go_on
done
client rm /tmp/write
nothing_is_lost
quietly sidecar 1 paxosctl verify
say "passed after $SECONDS s: all $(wc -l <"$work/acknowledged") acknowledged commits of $(client cat /tmp/sessions) sessions are in every region"
