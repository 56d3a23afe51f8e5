#!/usr/bin/env bash
# Whether the alerts fire: by promtool on made-up series, then by a Prometheus that watches
# a sandbox in which the faults are made. Needs root, to fill a file system, promtool and
# prometheus on the PATH (apt-get install prometheus), and the programs of `make build`;
# takes ten minutes.
set -euo pipefail
cd "$(dirname "$0")/../.."
for program in promtool prometheus curl; do
	command -v $program >/dev/null || { echo "test-alerts: $program is missing: apt-get install prometheus curl" >&2; exit 1; }
done
[ "$(id -u)" -eq 0 ] || { echo "test-alerts: run it as root: it mounts a small file system, to fill it" >&2; exit 1; }
promtool check rules deploy/prometheus/quorate.rules.yml
(cd deploy/prometheus && promtool test rules quorate.test.yml)

ctl=$PWD/bin/paxosctl
work=$(mktemp -d /var/tmp/alerts-test.XXXXXX)
chmod 755 "$work"
server= nats= disk=
clean() {
	for pid in $server $nats; do kill "$pid" && wait "$pid" || true; done
	"$ctl" dev down --dir "$work/sandbox" >/dev/null 2>&1 || true
	[ -z "$disk" ] || umount "$disk" || true
	rm -rf "$work"
}
trap clean EXIT
"$ctl" dev up --dir "$work/sandbox" --regions 3 --detach >/dev/null
targets=$(sed -n 's/^ *probes: "\{0,1\}\([0-9.:]*\)"\{0,1\}$/\1/p' "$work"/sandbox/r?/region.yaml | paste -sd,)
[ -n "$targets" ] || { echo "test-alerts: no listen.probes in the sandbox's files" >&2; exit 1; }

# The same rules; only what has to last for minutes lasts for three seconds.
sed 's/for: [0-9]*[mh]$/for: 3s/; s/for: 30s$/for: 3s/' deploy/prometheus/quorate.rules.yml >"$work/rules.yml"
cat >"$work/prometheus.yml" <<YML
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [rules.yml]
scrape_configs: [{job_name: quorate, static_configs: [{targets: [$targets]}]}]
YML
free_port() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'; }
port=$(free_port)
prometheus --config.file "$work/prometheus.yml" --storage.tsdb.path "$work/data" --web.listen-address "127.0.0.1:$port" >"$work/prometheus.log" 2>&1 &
server=$!

firing() {
	curl -fsS --noproxy '*' "http://127.0.0.1:$port/api/v1/query" --data-urlencode 'query=count by (alertname) (ALERTS{alertstate="firing"})' 2>/dev/null |
		grep -o '"alertname":"[A-Za-z]*"' | cut -d'"' -f4 | sort | tr '\n' ' ' || true
}
# fires ALERT… : within a minute all of them do.
fires() {
	local now missing alert
	for _ in $(seq 60); do
		now=" $(firing)" missing=
		for alert in "$@"; do [[ $now == *" $alert "* ]] || missing+=" $alert"; done
		[ -n "$missing" ] || { echo "fires: $*"; return; }
		sleep 1
	done
	echo "does not fire:$missing; firing:$now" >&2
	exit 1
}
# clears ALERT… : within a minute none of them fires any more.
clears() {
	local now left alert
	for _ in $(seq 60); do
		now=" $(firing)" left=
		for alert in "$@"; do [[ $now != *" $alert "* ]] || left+=" $alert"; done
		[ -n "$left" ] || { echo "clears: $*"; return; }
		sleep 1
	done
	echo "still fires:$left" >&2
	exit 1
}
quiet() {
	for _ in $(seq 60); do
		[ -n "$(firing)" ] || { echo "quiet"; return; }
		sleep 1
	done
	echo "still firing: $(firing)" >&2
	exit 1
}

sleep 5
quiet
leader=$("$ctl" leader --dir "$work/sandbox")
others=$(for r in r1 r2 r3; do [ $r = "$leader" ] || echo $r; done)
first=$(head -1 <<<"$others")
echo "== PostgreSQL of $first is killed"
"$ctl" dev kill "$first" --postgres --dir "$work/sandbox"
fires QuorateDatabaseStopped QuorateUnhealthy
echo "== all of $first is killed"
"$ctl" dev kill "$first" --dir "$work/sandbox"
fires QuorateDown QuorateRegionUnreachable
echo "== the other follower as well"
"$ctl" dev kill "$(tail -1 <<<"$others")" --dir "$work/sandbox"
fires QuorateNoLeader
echo "== all are back"
for r in $others; do "$ctl" dev start "$r" --dir "$work/sandbox"; done
quiet
echo "== a session that does not wait for the other regions"
for r in $others; do "$ctl" dev pause "$r" --dir "$work/sandbox"; done
"$ctl" dev psql "$leader" --dir "$work/sandbox" -qc 'SET synchronous_commit = local' -c 'CREATE TABLE hasty (id int)' || true
fires QuorateCommitsDoNotWait
for r in $others; do "$ctl" dev resume "$r" --dir "$work/sandbox"; done

sql() { "$ctl" dev psql "$1" --dir "$work/sandbox" -qAt "${@:2}"; }
echo "== a certificate of $first has ten days left"
"$ctl" cert issue --ca-dir "$work/sandbox/tls" --region "$first" --out "$work/new" --days 10 --host localhost,127.0.0.1 >/dev/null
cp "$work/new/$first".* "$work/sandbox/tls/"
fires QuorateCertificateExpires
echo "== leadership moves five times"
for _ in 1 2 3 4 5; do
	"$ctl" leader transfer --to "$([ "$("$ctl" leader --dir "$work/sandbox")" = "$leader" ] && echo "$first" || echo "$leader")" --dir "$work/sandbox" >/dev/null
	sleep 2 # each must be seen by a scrape
done
fires QuorateLeadershipMoves
leader=$("$ctl" leader --dir "$work/sandbox")
follower=$(for r in r1 r2 r3; do [ $r = "$leader" ] || echo $r; done | head -1)
echo "== a session on $follower holds up replay"
sql "$leader" -c 'CREATE TABLE held (id int PRIMARY KEY)' -c 'INSERT INTO held VALUES (1)'
"$ctl" verify public.held --dir "$work/sandbox" >/dev/null
sql "$follower" -c 'SET default_transaction_read_only = off' -c 'BEGIN; LOCK TABLE held IN SHARE MODE; SELECT pg_sleep(25)' >/dev/null 2>&1 &
sleep 1
sql "$leader" -c 'INSERT INTO held VALUES (2)'
fires QuorateReplayBehind
wait $! || true
clears QuorateReplayBehind

echo "== $follower has lost its disk, and locks hold up the copy of its database"
"$ctl" dev wipe "$follower" --dir "$work/sandbox"
log=$work/sandbox/$follower/quorate/log
mkdir -p -m 700 "$log"
mount -t tmpfs -o size=6m,mode=700 tmpfs "$log"
disk=$log
echo 'log: {segment_bytes: 1MiB}' >>"$work/sandbox/$follower/region.yaml"
sessions=()
for r in r1 r2 r3; do
	[ $r != "$follower" ] || continue
	sql $r -c 'SET default_transaction_read_only = off' -c 'BEGIN; LOCK TABLE held; SELECT pg_sleep(20)' >/dev/null 2>&1 &
	sessions+=($!)
done
sleep 1
"$ctl" dev start "$follower" --dir "$work/sandbox"
fires QuorateSeeding
wait "${sessions[@]}" || true
clears QuorateSeeding
echo "== the disk of its log is full"
sql "$leader" -c 'CREATE TABLE filler (v text)'
# fill MEGABYTES : writes them, one a transaction.
fill() {
	for _ in $(seq "$1"); do
		sql "$leader" -c "INSERT INTO filler SELECT (SELECT string_agg(md5(random()::text || i || n), '') FROM generate_series(1, 33) n) FROM generate_series(1, 1000) i"
	done
}
fill 8
fires QuorateLogDiskFull
mount -o remount,size=64m "$log"
clears QuorateLogDiskFull
echo "== a bit of its log has changed"
"$ctl" dev kill "$follower" --sidecar --dir "$work/sandbox"
python3 - "$log/0000000000000002.log" <<'PYTHON'
import sys
with open(sys.argv[1], "r+b") as f:
    f.seek(500000)
    byte = f.read(1)[0]
    f.seek(500000)
    f.write(bytes([byte ^ 1]))
PYTHON
"$ctl" dev start "$follower" --dir "$work/sandbox"
fires QuorateLogDamaged
"$ctl" dev kill "$follower" --dir "$work/sandbox"
umount "$log"
disk=
"$ctl" dev wipe "$follower" --dir "$work/sandbox"

echo "== $follower leads with a short log, and NATS is away for longer than that lasts"
go build -o "$work/nats-server" github.com/nats-io/nats-server/v2
nats_port=$(free_port)
start_nats() {
	"$work/nats-server" -a 127.0.0.1 -p "$nats_port" -js -sd "$work/nats" >>"$work/nats.log" 2>&1 &
	nats=$!
}
start_nats
sed -i -e '/^log:/d' -e "s|^    enabled: false|    enabled: true\n    external_url: nats://127.0.0.1:$nats_port|" "$work/sandbox/$follower/region.yaml"
echo 'log: {segment_bytes: 1MiB, keep_bytes: 1MiB, max_bytes: 5MiB}' >>"$work/sandbox/$follower/region.yaml"
"$ctl" dev start "$follower" --dir "$work/sandbox"
clears QuorateLogDamaged
for _ in $(seq 60); do # it is seeded first
	! "$ctl" leader transfer --to "$follower" --dir "$work/sandbox" >/dev/null 2>"$work/transfer.log" || break
	sleep 1
done
leader=$("$ctl" leader --dir "$work/sandbox")
[ "$leader" = "$follower" ] || { echo "$follower does not lead: $(cat "$work/transfer.log")" >&2; exit 1; }
follower=$(for r in r1 r2 r3; do [ $r = "$leader" ] || echo $r; done | head -1)
probes=$(sed -n 's/^ *probes: "\{0,1\}\([0-9.:]*\)"\{0,1\}$/\1/p' "$work/sandbox/$leader/region.yaml")
# metric NAME : its value in the leading region.
metric() { curl -fsS --noproxy '*' "http://$probes/metrics" | sed -n "s/^$1 //p"; }
fill 1
for _ in $(seq 30); do [ "$(metric quorate_feed_published_total)" = 0 ] || break; sleep 1; done
kill "$nats"
wait "$nats" || true
nats=
fill 12
for _ in $(seq 30); do [ "$(metric quorate_log_segments)" -gt 5 ] || break; sleep 1; done # until it is cut
start_nats
fires QuorateFeedGap

echo "== a row is missing on $follower"
sql "$follower" -c 'SET default_transaction_read_only = off' -c 'SET synchronous_commit = local' -c "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('quorate_0000000000000001_alerts_test')" \
	-c "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('quorate_0000000000000001_alerts_test')" -c 'DELETE FROM held WHERE id = 1' >/dev/null
sql "$leader" -c 'UPDATE held SET id = 3 WHERE id = 1'
fires QuorateReplayStopped
echo "== the alerts fire when they should"
