#!/usr/bin/env bash
# run.sh PART [FLAG…] is make bench. It installs the peers that a part of docs/internals/benchmarks.md needs, and measures the
# part. The flags go to the benchmark's program. With SHORT=1, a part takes at most four minutes.
set -euo pipefail
cd "$(dirname "$0")/../.."

part=${1:-}
shift || true
flags=("$@")

install() { for program in "$@"; do deploy/setup.sh "$program"; done; }
measure() { go run ./test/bench "$@" "${flags[@]}"; }
only() { measure -only "^($1)\$" "${@:2}"; }
# by_length SHORT FULL prints one of its arguments.
by_length() { if [ "${SHORT:-}" = 1 ]; then echo "$1"; else echo "$2"; fi; }

case $part in
commits) # What the README claims, and seeding, the write fence and schema changes. SHORT=1: only commits.
	install pgbouncer
	measure
	;;
failover) # Killed leaders, transfers with a plot of the throughput, a repair beside pg_rewind, and 10 000 tables; about 45 minutes.
	install pgbouncer
	only 'failover|kept|idlesessions|manytables|availability|repair' -kills "${KILLS:-$(by_length 5 50)}" -plot "$(by_length bin docs)/availability.svg"
	;;
replay) # Replay beside logical replication, and migrations and lag beside a physical standby. The lag needs root.
	install iproute2
	only 'replay|migration'
	only catchup
	;;
schema) # Migrations, pg_restore, new databases, roles, temporary tables and REFRESH. The flag -cases chooses some.
	only schema
	;;
jobs) # What bulk statements of 6 million rows cost other commits; several hours, and 100 GB of disk.
	only "$(by_length 'jobs|imports' 'jobs|wanjobs|imports')"
	;;
backup) # Backups and restores of 1 GB and 10 GB beside pgBackRest; an hour, and 50 GB of disk. -backup-scales sets other sizes.
	install pgbackrest
	only backup
	;;
gateway | member) # The gateway, or a gateway member, beside PgBouncer.
	install pgbouncer
	only "$part"
	;;
slots) # The cluster's replication slots beside those of a plain server.
	only slots
	;;
tail) # The slowest commits between distant regions, and reads beside a slow disk; about 9 minutes. It needs root.
	install pgbouncer iproute2
	only 'tail|flush'
	;;
tpcc) # TPC-C beside quorum commit, and its consistency in every region; about 10 minutes.
	install pgbouncer
	go -C test/tpcc build -o ../../bin/go-tpc github.com/pingcap/go-tpc/cmd/go-tpc
	only tpcc
	;;
consensus) # Consensus beside etcd's and HashiCorp's Raft. The flag -only chooses some figures.
	cd test/consensus
	go build -o ../../bin/bench-consensus .
	exec ../../bin/bench-consensus "${flags[@]}"
	;;
*)
	echo "there is no part $part; the parts are: commits failover replay schema jobs backup gateway member slots tail tpcc consensus" >&2
	exit 2
	;;
esac
