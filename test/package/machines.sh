#!/usr/bin/env bash
# Three Debian machines with systemd and PostgreSQL become a cluster by the commands that
# docs/start/install.md prints. While clients on each machine write, a fourth joins, sidecars and machines
# are restarted and lose their power, and every acknowledged row must be there once. Then a
# second cluster is made beside the first and removed, as docs/guides/installation.md prints. Needs
# root, debootstrap, systemd-container and a network for apt-get, and takes some minutes.
#
# machines.sh [FILE.deb]   by default that of bin/package for this machine, which is built if missing
#
# DEBIAN_ROOT: a directory that keeps the new Debian from one run to the next.
# The machines share the kernel of this one. Their network is a namespace of its own.
set -euo pipefail
cd "$(dirname "$0")/../.."
fail() { echo "test-machines: $*" >&2; exit 1; }
[ "$(id -u)" -eq 0 ] || fail "needs root, for namespaces"
for program in debootstrap systemd-nspawn ip; do
	command -v $program >/dev/null || fail "apt-get install debootstrap systemd-container iproute2"
done

deb=$(test/package/deb.sh "$@")

root=$(mktemp -d /var/tmp/machines-test.XXXXXX)
chmod 755 "$root" # users other than root live in the machines
net=q$$           # begins the names of the network namespaces
say() { echo "$(date +%T) $*"; }

# first_process N: that of a machine which runs.
first_process() { pgrep -P "$(cat "$root/$1.pid")" -x systemd; }

start() {
	for n; do
		systemd-nspawn --quiet --register=no --keep-unit --boot --directory="$root/m$n" --network-namespace-path="/run/netns/$net$n" \
			--console=pipe --kill-signal=SIGRTMIN+3 >>"$root/$n.log" 2>&1 </dev/null &
		echo $! >"$root/$n.pid"
		disown
	done
	for n; do
		until_true 60 "machine $n has started" on "$n" 'systemctl is-active --quiet postgresql@15-main'
	done
}

# on N COMMAND: in a machine, as root.
on() {
	local first
	first=$(first_process "$1") || return
	timeout 300 nsenter -t "$first" -m -u -i -n -p env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 sh -c "cd /var/tmp; $2"
}

# lose_power N…: at once, and nothing is written to the disks that was not yet.
lose_power() {
	local n first
	for n; do
		first=$(first_process "$n")
		kill -KILL "$first" "$(cat "$root/$n.pid")"
	done
	sleep 1
}

shut_down() {
	local n
	for n; do on "$n" 'systemctl poweroff'; done
	for n; do until_true 60 "machine $n has shut down" stopped "$n"; done
}
stopped() { ! kill -0 "$(cat "$root/$1.pid")" 2>/dev/null; }

# until_true SECONDS WHAT COMMAND…
until_true() {
	local left=$1 what=$2
	shift 2
	until "$@" >/dev/null 2>&1; do
		[ $((left -= 1)) -gt 0 ] || fail "not after a while: $what"
		sleep 1
	done
}

leader() { on "$1" 'paxosctl leader' | tr -dc 0-9; }
healthy() { [ "$(on "$1" 'paxosctl status' | grep -c ' ok$')" = "$regions" ]; }
shop_is_healthy() { [ "$(on "$1" 'paxosctl status --instance shop' | grep -c ' ok$')" = 3 ]; }

# follow HEADING LIMIT: runs the commands of a section of $page, at most LIMIT on a machine.
follow() {
	local prompt command n adding= typed=(0 0 0 0 0)
	while read -r -u 3 prompt command; do
		n=${prompt//[^0-9]/}
		say "$prompt $command"
		[ $((typed[n] += 1)) -le "$2" ] || fail "machine $n needs more than $2 commands"
		case $command in
		*'member add'*)
			on "$n" "$command" >"$root/adding.log" 2>&1 </dev/null &
			adding=$!
			;;
		*--token-file*)
			until_true 60 "a token for r$n" token "$n"
			token "$n" | on "$n" "$command" >>"$root/typed.log" 2>&1 || fail "$(tail "$root/typed.log" "$root/adding.log")"
			;;
		*) on "$n" "$command" >>"$root/typed.log" 2>&1 </dev/null || fail "$(tail "$root/typed.log")" ;;
		esac
	done 3< <(section "$1" | grep '^db[0-9]# ')
	[ -n "$adding" ] && wait "$adding" || fail "$1: paxosctl member add: $(cat "$root/adding.log")"
	! section "$1" | sed -n '/^```console/,/^```$/p' | grep -v -e '^db[0-9]# ' -e '^```' -e '…' | grep -vxF -f "$root/typed.log" -f "$root/adding.log" ||
		fail "$page shows these lines, which no command has printed"
}
section() { awk -v heading="## $1" '/^## / { within = $0 == heading } within' "$page"; }
token() { grep -A2 "^on r$1, " "$root/adding.log" | grep '^qj1-'; }

clean() {
	local result=$1 n first
	[ $result = 0 ] || for n in 1 2 3 4; do
		echo "== machine $n"
		on "$n" 'journalctl -u "quorate*" -n 15 --no-pager' || tail -5 "$root/$n.log"
		tail -5 "$root/m$n/root/writer.log"
	done 2>/dev/null
	for n in 1 2 3 4; do
		first=$(first_process "$n" 2>/dev/null) && kill -KILL "$first" "$(cat "$root/$n.pid")" 2>/dev/null
	done
	sleep 1
	for n in 1 2 3 4; do
		umount "$root/m$n" 2>/dev/null
		ip netns del "$net$n" 2>/dev/null
	done
	ip netns del "${net}hub" 2>/dev/null
	# Never across a mount that could not be undone.
	rm -rf --one-file-system "$root"
	exit "$result"
}
trap 'result=$?; set +e; clean $result' EXIT

say "a Debian with PostgreSQL"
base=${DEBIAN_ROOT:-$root/base}
if [ ! -x "$base/usr/bin/psql" ] || [ -d "$base/debootstrap" ]; then
	debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,postgresql,postgresql-contrib,sudo,procps "${SUITE:-bookworm}" "$base" >"$root/base.log" ||
		fail "$(tail "$root/base.log")"
fi
cat >"$root/writer.sh" <<'WRITER'
#!/bin/bash
# Writes 1, 2, 3… through the gateway of this machine. An error is written down, and the row sent
# again until it is there.
export PGCONNECT_TIMEOUT=20
echo $$ >/root/writer.pid
for ((n = $(cat /root/acknowledged || echo 0) + 1; ; n++)); do
	until answer=$(psql -qAtX 'postgres://app:secret@127.0.0.1:7464/app' -c "INSERT INTO written VALUES ('$HOSTNAME', $n)" 2>&1); do
		[[ $answer != *'duplicate key'* ]] || break
		echo "$(date +%T) row $n: ${answer//$'\n'/ }"
		sleep 0.2
	done
	echo $n >/root/acknowledged.new
	mv /root/acknowledged.new /root/acknowledged
done
WRITER

ip netns add "${net}hub"
ip -n "${net}hub" link add bridge type bridge
ip -n "${net}hub" link set bridge up
for n in 1 2 3 4; do
	ip netns add "$net$n"
	ip -n "$net$n" link add eth0 type veth peer name "to$n" netns "${net}hub"
	ip -n "${net}hub" link set "to$n" master bridge up
	ip -n "$net$n" address add "10.$n.0.5/8" dev eth0
	ip -n "$net$n" link set eth0 up
	ip -n "$net$n" link set lo up
	mkdir "$root/m$n" "$root/upper$n" "$root/work$n"
	mount -t overlay overlay -o "lowerdir=$base,upperdir=$root/upper$n,workdir=$root/work$n" "$root/m$n"
	echo "db$n" >"$root/m$n/etc/hostname"
	echo "127.0.0.1 localhost db$n" >"$root/m$n/etc/hosts"
	: >"$root/m$n/etc/machine-id"
	install "$root/writer.sh" "$root/m$n/root/"
	cp "$deb" "$root/m$n/var/tmp/"
done
start 1 2 3

page=docs/start/install.md
follow 'A new cluster' 3
regions=3
until_true 60 "the cluster is healthy" healthy 1
on "$(leader 1)" "sudo -u postgres psql -q app -c \"CREATE ROLE app LOGIN PASSWORD 'secret'\" \
	-c 'CREATE TABLE written (by text, n int, PRIMARY KEY (by, n))' -c 'GRANT ALL ON written TO app'"
write() { for n; do on "$n" 'setsid /root/writer.sh >>/root/writer.log 2>&1 </dev/null &'; done; }
write 1 2 3

say "change the superuser's password twice"
superuser_logs_in() { on "$1" "psql -qAtX postgres://postgres:$2@127.0.0.1:5432/app -c 'SELECT 1'"; }
for password in old new; do
	on "$(leader 1)" "sudo -u postgres psql -q app -c \"ALTER ROLE postgres PASSWORD '$password'\""
done

start 4
follow 'One more region' 2
regions=4
until_true 60 "the cluster is healthy" healthy 4
write 4
for n in 1 2 3 4; do
	superuser_logs_in $n new >/dev/null || fail "machine $n refuses the superuser's new password"
	! superuser_logs_in $n old >/dev/null 2>&1 || fail "machine $n accepts the superuser's old password"
done

at=$(leader 1)
say "drain and restart the leader, machine $at"
on "$at" "paxosctl member drain r$at"
shut_down "$at"
start "$at"
until_true 60 "machine $at is back in service" on "$at" "paxosctl member undrain r$at"
until_true 60 "the cluster is healthy" healthy 1
write "$at"

say "machine 1, whose file lists only itself, loses its data: it creates no second cluster"
on 1 'kill $(cat /root/writer.pid); systemctl stop quorate; rm -r /var/lib/quorate
	sudo -u postgres psql -qc "SET default_transaction_read_only = off" -c "SET synchronous_commit = local" \
		-c "DO \$\$ BEGIN PERFORM pg_drop_replication_slot(slot_name) FROM pg_replication_slots; END \$\$" -c "DROP DATABASE app" -c "CREATE DATABASE app"
	systemctl start quorate'
until_true 60 "machine 1 waits" on 1 'paxosctl status | grep "creates no cluster"'
on 1 'printf "  - name: r2\n    peer: 10.2.0.5:7460\n" >>/etc/quorate/region.yaml; systemctl restart quorate'
until_true 120 "the cluster is healthy" healthy 2
write 1

say "restart each sidecar: no client is refused"
for log in "$root"/m?/root/writer.log; do : >"$log"; done
for n in 1 2 3 4; do
	on $n 'systemctl restart quorate'
	until_true 60 "the cluster is healthy" healthy $n
done
! grep refused "$root"/m?/root/writer.log || fail "clients were refused"

for way in shut_down lose_power; do
	at=$(leader 1)
	say "${way/_/ } of the leader, machine $at"
	$way "$at"
	start "$at"
	until_true 60 "the cluster is healthy" healthy "$at"
	write "$at"
done
for way in shut_down lose_power; do
	say "${way/_/ } of all machines"
	$way 1 2 3 4
	start 1 2 3 4
	until_true 60 "the cluster is healthy" healthy 1
	write 1 2 3 4
done
for n in 1 2 3 4; do on $n 'kill $(cat /root/writer.pid)'; done

say "compare"
for n in 1 2 3 4; do
	acknowledged=$(cat "$root/m$n/root/acknowledged")
	there=$(on "$(leader 1)" "sudo -u postgres psql -Atq app -c \"SELECT count(*) FROM written WHERE by = 'db$n' AND n <= $acknowledged\"")
	[ "$there" = "$acknowledged" ] || fail "of $acknowledged rows that machine $n had acknowledged, $there are there"
	say "machine $n: $there rows"
done
on 1 'paxosctl verify' | tail -1

page=docs/guides/installation.md
follow 'A second cluster on the same machines' 3
until_true 60 "the second cluster is healthy" shop_is_healthy 1
shop() { on "$1" "psql -qAtX postgres://shop:secret@10.$1.0.5:7484/app -c '$2'"; }
on 1 "sudo -u postgres psql -q -p 5433 app -c \"CREATE ROLE shop LOGIN PASSWORD 'secret'\" -c 'GRANT CREATE ON SCHEMA public TO shop'"
[[ $(shop 2 'SELECT 1' 2>&1) = *'no pg_hba.conf entry'* ]] || fail "a new cluster admits a client without a line in pg_hba.conf"
admit=$(section 'A second cluster on the same machines' | sed -n '/^```sh/,/^```$/p' | grep -v '^```')
for n in 1 2 3; do on $n "set -e; ${admit/10.9.0.0\/24/10.0.0.0/8}"; done
until_true 60 "machine 2 has the role" shop 2 'CREATE TABLE orders AS SELECT 42 AS id'

say "both clusters come back with their machine"
shut_down 1
start 1
until_true 60 "the second cluster is healthy" shop_is_healthy 1
until_true 60 "the cluster is healthy" healthy 1
[ "$(shop 1 'TABLE orders')" = 42 ] || fail "the second cluster has lost its row"

say "the package is refused beside a file that has not decided on pg_hba.conf"
on 1 'sed -i.decided /^enforce_pg_hba/d /etc/quorate/region.yaml'
! refusal=$(on 1 'dpkg --install quorate_*.deb' 2>&1) && [[ $refusal = *enforce_pg_hba* ]] || fail "no refusal: $refusal"
on 1 'mv /etc/quorate/region.yaml.decided /etc/quorate/region.yaml'

say "an upgrade of the package restarts nothing"
sidecars() { on "$1" 'systemctl show --property MainPID --value quorate quorate@shop'; }
before=$(sidecars 1)
on 1 'dpkg --install quorate_*.deb' >/dev/null
[ "$(sidecars 1)" = "$before" ] || fail "a sidecar was restarted"

say "remove the instance from machines 1 and 2"
for n in 1 2; do
	before=$(on $n 'systemctl show --property MainPID --value quorate')
	on $n "set -e; $(section 'Remove an instance' | sed -n '/^```sh/,/^```$/p' | grep -v '^```')" >/dev/null
	[ "$(sidecars $n | xargs)" = "$before 0" ] || fail "on machine $n, not only the instance was stopped"
done
until_true 60 "the cluster is healthy" healthy 1

say "the removal of the package stops all sidecars of machine 3, and warns of each server"
[ "$(on 3 'dpkg --remove quorate' 2>&1 | grep -c -e 'uninstall --instance shop$' -e 'uninstall --config /etc/quorate/region.yaml$')" = 2 ] || fail "a warning is missing"
left=$(on 3 'pgrep -a -x quorate; find /etc/systemd/system -name "quorate*"')
[ -z "$left" ] || fail "left behind: $left"
say "done"
