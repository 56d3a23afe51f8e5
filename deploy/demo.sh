#!/usr/bin/env bash
# The first hour: five regions with the delays of real places, a small live
# workload, and what to try. `make demo` builds and calls it. With a terminal it
# stays until Ctrl-C, which takes all down; without one it leaves the sandbox
# running until `make demo-down`. JAEGER=1 runs Jaeger too.
set -euo pipefail
cd "$(dirname "$0")/.."

ctl=bin/paxosctl
dir=.sandbox

# write_rows writes a row twice a second, as an application in New York would: on one connection
# to the sidecar there, and with the one rule to repeat a transaction on 40001. It ends with the sandbox.
write_rows() {
	local url lost=0
	url=$("$ctl" dev dsn --dir "$dir" | sed -E 's#@(.*),([^,/]*)/#@\2,\1/#') # the last region first
	trap '' PIPE
	while "$ctl" dev status --dir "$dir" >/dev/null 2>&1; do
		coproc session { PGOPTIONS=-cquorate.keep_session=always psql "$url" -qAtX -v VERBOSITY=sqlstate 2>&1; }
		exec {answers}<&"${session[0]}" {requests}>&"${session[1]}"
		if ask '' >/dev/null; then
			while write_row "$lost"; do sleep 0.5; done
			lost=$((lost + 1))
			echo "the connection is lost"
		fi
		exec {answers}<&- {requests}>&-
		wait
		sleep 0.5
	done
}

# ask sends lines to the session and prints its answers. It fails when the session has ended.
ask() {
	local line
	printf '%s\n' "$@" '\echo answered' >&"$requests" || return
	while read -r line <&"$answers"; do
		[ "$line" = answered ] && return
		echo "$line"
	done
	return 1
}

# write_row commits one row, and says how long that took and how many connections were lost before.
write_row() {
	local begin said
	begin=$(date +%s%3N)
	while said=$(ask 'BEGIN;' "INSERT INTO demo (written_in) SELECT quorate.leader() RETURNING 'row ' || id || ' written in ' || written_in;" 'COMMIT;'); do
		case $said in
		*"ERROR:  40001"*) echo "40001: the transaction was lost with the leader, and is repeated on the same connection" ;;
		*ERROR:*) echo "$said" && return ;;
		*) echo "$said in $(($(date +%s%3N) - begin)) ms; connections lost: $1" && return ;;
		esac
	done
	return 1
}

# write_stock writes in a shard, twice, in the region that leads it. It prints that region
# and how long the second write took.
write_stock() {
	local region took
	local row="INSERT INTO $1.stock VALUES ('tea', 1) ON CONFLICT (item) DO UPDATE SET pieces = stock.pieces + 1"
	for _ in $(seq 60); do # a shard may be on its way to the region that it prefers
		if region=$("$ctl" leader --shard "$1" --dir "$dir") &&
			took=$(psql "$("$ctl" dev dsn "$region" --dir "$dir")" -qAtX -v ON_ERROR_STOP=1 -c "$row" -c '\timing on' -c "$row"); then
			echo "  $1.stock, written in $region: ${took#*: }"
			return
		fi
		sleep 0.5
	done
	return 1
}

# serve_console serves the console, and leaves its address in a file. It ends with the sandbox.
serve_console() {
	"$ctl" console >"$dir/console.url" &
	while "$ctl" dev status --dir "$dir" >/dev/null 2>&1; do sleep 1; done
	kill $!
	rm -f "$dir/console.url"
}

case ${1:-} in
--workload)
	write_rows
	exit
	;;
--console)
	serve_console
	exit
	;;
esac

up=(dev up --dir "$dir" --wan global --feed --backup --detach)
[ -n "${JAEGER:-}" ] && up+=(--jaeger)
"$ctl" "${up[@]}" >/dev/null
# psql of the servers' version, where none is on the PATH.
PATH=$PATH:$(sed -n 's/^ *bin_dir: //p' "$dir/r1/region.yaml")
[ -t 1 ] && trap '"$ctl" dev down --dir "$dir"' EXIT

leader=$("$ctl" leader --dir "$dir")
leader_dsn=$("$ctl" dev dsn "$leader" --dir "$dir")
regions=$("$ctl" dev status -o json --dir "$dir" | sed -n 's/^      "region": "\(.*\)",$/\1/p' | tr '\n' ' ')
psql "$leader_dsn" -qX -v ON_ERROR_STOP=1 <<'SQL'
SET client_min_messages = warning;
CREATE TABLE IF NOT EXISTS demo (
	id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
	written_at timestamptz NOT NULL DEFAULT now(),
	written_in text
);
CREATE SCHEMA IF NOT EXISTS eu;
CREATE SCHEMA IF NOT EXISTS us;
CREATE TABLE IF NOT EXISTS eu.stock (item text PRIMARY KEY, pieces int NOT NULL);
CREATE TABLE IF NOT EXISTS us.stock (item text PRIMARY KEY, pieces int NOT NULL);
SQL
"$ctl" dev up --dir "$dir" --shard eu:r1 --shard us:r5 >"$dir/shards.log" 2>&1 || {
	cat "$dir/shards.log" >&2
	exit 1
}
setsid flock -n "$dir/console.lock" "$0" --console >>"$dir/console.log" 2>&1 </dev/null &
writes=$(write_stock eu && write_stock us)
setsid flock -n "$dir/workload.lock" "$0" --workload >>"$dir/workload.log" 2>&1 </dev/null &

echo
"$ctl" dev status --dir "$dir"
echo
"$ctl" status --dir "$dir"

if [ -n "${JAEGER:-}" ]; then
	jaeger=$("$ctl" dev status -o json --dir "$dir" | sed -n 's/^  "jaeger_url": "\(.*\)",$/\1/p')
	trace=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
	psql "$leader_dsn" -qAtX -v ON_ERROR_STOP=1 >/dev/null <<SQL
BEGIN;
SELECT quorate.trace('00-$trace-$(od -An -N8 -tx1 /dev/urandom | tr -d ' \n')-01');
INSERT INTO demo (written_in) SELECT quorate.leader();
COMMIT;
SQL
	echo
	for _ in $(seq 60); do
		if curl -fsS "$jaeger/api/traces/$trace" 2>/dev/null | grep -q spanID; then
			found=1
			break
		fi
		sleep 0.25
	done
	if [ -n "${found:-}" ] && grep -q '"jaeger_ui": true' <<<"$("$ctl" dev status -o json --dir "$dir")"; then
		echo "The trace of a commit just made: $jaeger/trace/$trace"
	elif [ -n "${found:-}" ]; then
		echo "The trace of a commit just made, as JSON: $jaeger/api/traces/$trace"
	else
		echo "No span of the commit just made has reached Jaeger in 15 s: $jaeger" >&2
		exit 1
	fi
fi

cat <<TEXT

Shard eu belongs in Frankfurt, shard us in New York. A COMMIT waits for the majority nearest to its region:
$writes
Every region has both. In Stockholm:
$(psql "$("$ctl" dev dsn r3 --dir "$dir")" -X -c "SELECT item, eu.pieces AS eu, us.pieces AS us FROM eu.stock eu JOIN us.stock us USING (item)")
TEXT

follower=$(for r in $regions; do [ "$r" = "$leader" ] || [ "$r" = r5 ] || echo "$r"; done | tail -1)
cat <<TEXT

An application in New York writes a row twice a second, on one connection. Try, in another terminal:

  Kill the leader, PostgreSQL and sidecar. The application pauses, and goes on without losing its connection
    $ctl dev kill $leader; sleep 5; tail $dir/workload.log
    $ctl dev start $leader && $ctl status

  Write, wherever the leader is, and read elsewhere
    psql "\$($ctl dev dsn)"
    $ctl dev psql $follower -c 'SELECT count(*), max(written_at) FROM demo'
    $ctl dev psql $follower -c 'DELETE FROM demo'        # refused: this region does not lead
    $ctl dev psql $follower -c 'TABLE quorate.status'

  Write in New York, and change the schema there
    $ctl dev psql r5 -c 'UPDATE us.stock SET pieces = 7'
    $ctl shard migrate us -- psql -c 'ALTER TABLE us.stock ADD note text'

  More trouble
    $ctl dev partition r2 r3; $ctl dev heal
    $ctl dev wipe $follower && $ctl dev start $follower
    $ctl leader transfer --to r2
    $ctl log read --limit 20
    $ctl backup status

TEXT
if [ -s "$dir/console.url" ]; then
	printf 'Watch it all in a browser: %s\n\n' "$(cat "$dir/console.url")"
else
	printf 'The console has not started: see %s, or run %s console\n\n' "$dir/console.log" "$ctl"
fi
if [ -t 1 ]; then
	echo "Ctrl-C takes everything down."
	while "$ctl" dev status --dir "$dir" >/dev/null 2>&1; do sleep 1; done
else
	echo "The sandbox stays until: make demo-down"
fi
