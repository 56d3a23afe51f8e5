#!/usr/bin/env bash
# Three regions by the Helm chart, each in a namespace of the Kubernetes cluster that kubectl reaches: a
# session goes on writing while the leader's pod is deleted, a region that lost its volumes is seeded, and a
# region is upgraded. Takes some minutes, needs the cluster's DNS, and deletes the namespaces afterwards.
#
# run.sh [VERSION]   of the images postgres:VERSION and quorate:VERSION (see make image), which the nodes
#                    must have or find; by default 18
#
# Without a StorageClass, VOLUMES=DIRECTORY makes the volumes there, on the only node.
set -euo pipefail
cd "$(dirname "$0")/../.."
version=${1:-18}
fail() { echo "test-kubernetes: $*" >&2; exit 1; }
say() { echo "$(date +%T) $*"; }
command -v kubectl >/dev/null || fail "needs kubectl, and a cluster that it reaches"
command -v helm >/dev/null || fail "needs helm; test/kubernetes/fetch.sh helm prints a directory that has it"
space=quorate-test-$$
work=$(mktemp -d)

clean() {
	local result=$? n
	if [ $result != 0 ]; then
		for n in 1 2 3; do
			echo "== region r$n"
			kubectl -n "$space-$n" get pods,pvc
			kubectl -n "$space-$n" logs quorate-0 -c quorate --tail 10
		done
	fi >&2
	kubectl delete --wait=false ns "$space-1" "$space-2" "$space-3" >/dev/null
	[ -z "${VOLUMES:-}" ] || kubectl delete --wait=false pv -l "quorate-test=$space" >/dev/null
	rm -rf "$work"
	exit $result
}
trap clean EXIT

# region N COMMAND…: in the sidecar's container.
region() { local n=$1; shift; kubectl -n "$space-$n" exec quorate-0 -c quorate -- "$@"; }
sql() { region 1 env PGPASSWORD=secret psql -qAt -v ON_ERROR_STOP=1 'postgres://postgres@127.0.0.1:7464/app' -c "$1"; }
healthy() { [ "$(region 1 paxosctl status | grep -c ' ok$')" = 3 ]; }
until_true() {
	local left=$1 what=$2
	shift 2
	until "$@" >/dev/null 2>&1; do
		[ $((left -= 1)) -gt 0 ] || fail "not after a while: $what"
		sleep 1
	done
}

# volumes N: what a StorageClass would make.
volumes() {
	local claim node
	node=$(kubectl get nodes -o jsonpath='{.items[0].metadata.name}')
	for claim in server log; do
		mkdir -p "$VOLUMES/$space-$1-$claim"
		kubectl apply -f - >/dev/null <<-PV
			{apiVersion: v1, kind: PersistentVolume, metadata: {name: $space-$1-$claim, labels: {quorate-test: $space}}, spec: {
			  capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], storageClassName: "",
			  claimRef: {namespace: $space-$1, name: $claim-quorate-0}, local: {path: $VOLUMES/$space-$1-$claim}, nodeAffinity: {required: {
			    nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$node]}]}]}}}}
		PV
	done
}

# certify N SECRET HOLDER…: a Secret with a certificate from paxosctl cert issue.
certify() {
	local n=$1 secret=$2 dir=$work/$1-$2
	shift 2
	bin/paxosctl cert issue --ca-dir "$work/ca" --out "$dir" "$@" >/dev/null
	kubectl -n "$space-$n" create secret generic "$secret" --from-file="$work/ca/ca.crt" \
		--from-file=tls.crt="$(ls "$dir"/*.key | sed 's/key$/crt/')" --from-file=tls.key="$(ls "$dir"/*.key)" >/dev/null
}

# release N install|upgrade ARGUMENT…
release() {
	local n=$1 command=$2
	shift 2
	helm -n "$space-$n" "$command" quorate deploy/kubernetes/chart -f "$work/values.yaml" --set "region=r$n" "$@" >/dev/null
}

say "three regions"
bin/paxosctl cert init main --ca-dir "$work/ca" >/dev/null
cat >"$work/values.yaml" <<-VALUES
	cluster: main
	regions: [{name: r1, peer: "quorate-peers.$space-1:7460"}, {name: r2, peer: "quorate-peers.$space-2:7460"}, {name: r3, peer: "quorate-peers.$space-3:7460"}]
	tls: {secret: quorate-tls}
	postgres: {version: $version}
VALUES
for n in 1 2 3; do
	kubectl create ns "$space-$n" >/dev/null
	kubectl label ns "$space-$n" pod-security.kubernetes.io/enforce=restricted >/dev/null
	kubectl -n "$space-$n" create secret generic postgres --from-literal=password=secret >/dev/null
	certify $n quorate-tls --region r$n
	certify $n quorate-tls-paxosctl --role read
	[ -z "${VOLUMES:-}" ] || volumes $n
	release $n install
done
until_true 300 "a cluster of three healthy regions" healthy

say "a session writes while the leader's pod is deleted"
region 1 paxosctl leader transfer --to r2 >/dev/null 2>&1 || [ "$(region 1 paxosctl leader)" = r2 ]
sql "CREATE ROLE shop LOGIN PASSWORD 'secret'; CREATE TABLE orders (id int PRIMARY KEY); GRANT ALL ON orders TO shop"
for id in $(seq 300); do
	echo "INSERT INTO orders VALUES ($id);"
	sleep 0.05
done | kubectl -n "$space-1" exec -i quorate-0 -c quorate -- env PGPASSWORD=secret psql -q -v ON_ERROR_STOP=1 'postgres://shop@127.0.0.1:7464/app' &
writer=$!
sleep 3
kubectl -n "$space-2" delete pod quorate-0 >/dev/null
wait $writer || fail "the session ended"
[ "$(sql 'SELECT count(*) FROM orders')" = 300 ] || fail "rows are missing"
until_true 120 "the region is back" healthy

say "a region loses its volumes"
kubectl -n "$space-3" scale statefulset quorate --replicas=0 >/dev/null
kubectl -n "$space-3" wait --for=delete pod/quorate-0 --timeout=2m >/dev/null
kubectl -n "$space-3" delete pvc --all >/dev/null
if [ -n "${VOLUMES:-}" ]; then
	kubectl delete pv "$space-3-server" "$space-3-log" >/dev/null
	rm -rf "$VOLUMES/$space-3-"*
	volumes 3
fi
kubectl -n "$space-3" scale statefulset quorate --replicas=1 >/dev/null
until_true 180 "the region is seeded" healthy
rows=$(kubectl -n "$space-3" exec quorate-0 -c postgres -- psql -U postgres app -Atc 'SELECT count(*) FROM orders')
[ "$rows" = 300 ] || fail "the seeded region has $rows of 300 rows"

say "a region is upgraded"
release 3 upgrade --set config.logging.level=debug --wait || fail "the upgrade: $(kubectl -n "$space-3" logs job/quorate-check)"
until_true 120 "the region is back" healthy
helm -n "$space-3" test quorate --logs || fail "paxosctl doctor has findings"
say "passed"
