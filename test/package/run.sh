#!/usr/bin/env bash
# Installs the .deb in a new Debian, as a newcomer does: apt-get brings PostgreSQL along;
# a sandbox takes a row, loses its leader and still has the row; then everything is removed,
# and nothing may be left. Needs root, debootstrap and a network for apt-get, and takes
# some minutes.
#
# run.sh [FILE.deb]   by default that of bin/package for this machine, which is built if missing
#
# ROOT_BASE: a directory in which debootstrap has made a system; it is copied, not changed.
set -euo pipefail
cd "$(dirname "$0")/../.."
[ "$(id -u)" -eq 0 ] || { echo "test-package: needs root, for chroot" >&2; exit 1; }

deb=$(test/package/deb.sh "$@")

root=$(mktemp -d /var/tmp/package-test.XXXXXX)
chmod 755 "$root" # users other than root live in it too
mounted=()
clean() {
	local result=$? at
	# A sandbox that a failed test left: its supervisor ends all that belongs to it.
	[ ! -e "$root/usr/bin/paxosctl" ] || chroot "$root" paxosctl dev down --dir /root/.sandbox >/dev/null 2>&1 || true
	for at in "${mounted[@]}"; do umount "$at" || result=1; done
	# Never across a mount that could not be undone.
	rm -rf --one-file-system "$root"
	exit "$result"
}
trap clean EXIT

if [ -n "${ROOT_BASE:-}" ]; then
	cp -a "$ROOT_BASE/." "$root"
else
	command -v debootstrap >/dev/null || { echo "test-package: apt-get install debootstrap" >&2; exit 1; }
	debootstrap --variant=minbase "${SUITE:-bookworm}" "$root" >"$root.log" || { tail "$root.log" >&2; exit 1; }
	rm "$root.log"
fi
mount -t proc proc "$root/proc"
mounted=("$root/proc")
mkdir -p "$root/dev/shm"
mount -t tmpfs -o mode=1777 tmpfs "$root/dev/shm" # PostgreSQL's shared memory
mounted=("$root/dev/shm" "${mounted[@]}")
cp /etc/resolv.conf "$root/etc/"
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d" # no service is started in here
chmod +x "$root/usr/sbin/policy-rc.d"
cp "$deb" "$root/var/tmp/quorate.deb"

cat >"$root/var/tmp/inside.sh" <<'INSIDE'
set -eu
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 HOME=/root
cd /root
say() { echo "== $*"; }

say install
apt-get update -qq
apt-get install -y -qq /var/tmp/quorate.deb >/var/tmp/apt.log 2>&1 || { tail -30 /var/tmp/apt.log; exit 1; }
quorate version
for file in /usr/lib/systemd/system/quorate.service /usr/lib/systemd/system/quorate@.service /usr/share/man/man1/paxosctl-dev-up.1.gz \
	/usr/share/bash-completion/completions/paxosctl; do
	dpkg -L quorate | grep -qx "$file" || { echo "the package lacks $file"; exit 1; }
done
grep -q '^ExecStart=/usr/bin/quorate ' /usr/lib/systemd/system/quorate.service
grep -q '^ExecStart=/usr/bin/quorate ' /usr/lib/systemd/system/quorate@.service

say "an upgrade beside a file that states neither enforce_pg_hba nor TLS"
mkdir /etc/quorate
echo 'cluster: main' >/etc/quorate/region.yaml
program=$(ls -i /usr/bin/quorate)
if dpkg --install /var/tmp/quorate.deb >/var/tmp/apt.log 2>&1; then
	echo "the upgrade was not refused"
	exit 1
fi
grep -q 'does not state enforce_pg_hba' /var/tmp/apt.log && [ "$(ls -i /usr/bin/quorate)" = "$program" ] || { cat /var/tmp/apt.log; exit 1; }
printf 'enforce_pg_hba: false\ntls: {insecure: true}\n' >>/etc/quorate/region.yaml
dpkg --install /var/tmp/quorate.deb >/var/tmp/apt.log 2>&1 || { cat /var/tmp/apt.log; exit 1; }
rm -r /etc/quorate

say "a cluster"
paxosctl dev up --regions 3 --detach
leader=$(paxosctl leader)
paxosctl dev psql "$leader" -c 'CREATE TABLE t (id int PRIMARY KEY)' -c 'INSERT INTO t VALUES (42)'

say "kill the leader, $leader"
paxosctl dev kill "$leader"
for _ in $(seq 60); do
	next=$(paxosctl leader 2>/dev/null) && [ "$next" != "$leader" ] && break
	next=
	sleep 1
done
[ -n "$next" ] || { echo "no other region leads after a minute"; paxosctl status; exit 1; }
for _ in $(seq 60); do
	written=$(paxosctl dev psql "$next" -qAtc 'INSERT INTO t VALUES (43) ON CONFLICT DO NOTHING; SELECT sum(id) FROM t' 2>&1) && break
	sleep 1
done
[ "$written" = 85 ] || { echo "$next has not both rows: $written"; exit 1; }
say "$next leads and has both rows"

say remove
paxosctl dev down --remove
apt-get purge -y -qq quorate >/var/tmp/apt.log 2>&1 || { tail -30 /var/tmp/apt.log; exit 1; }
rm /var/tmp/quorate.deb
left=$(find / -xdev \( -path /proc -o -path /sys \) -prune -o \( -iname '*quorate*' -o -iname '*paxosctl*' -o -name .sandbox \) -print)
[ -z "$left" ] || { echo "left behind:"; echo "$left"; exit 1; }
left=$(dpkg -l quorate 2>/dev/null | grep '^[a-z]i' || true)
[ -z "$left" ] || { echo "left behind: $left"; exit 1; }
INSIDE
chroot "$root" sh /var/tmp/inside.sh
for process in /proc/[0-9]*; do
	case "$(readlink "$process/root" 2>/dev/null)" in "$root"*)
		echo "left running: $(tr '\0' ' ' <"$process/cmdline")" >&2
		exit 1
		;;
	esac
done
echo "== nothing is left behind"
