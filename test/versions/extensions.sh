#!/usr/bin/env bash
# extensions.sh NAME… gives extensions to the server that the tests use: postgis, pg_partman or pg_cron. Run it before any
# server starts. It installs Debian's packages, and upgrades nothing. A server that fetch.sh has unpacked beside the installed
# one gets links to their files, which work with every minor release. Other servers get nothing.
set -euo pipefail
cd "$(dirname "$0")/../.."

pg_config=${QUORATE_POSTGRES_BIN:+$QUORATE_POSTGRES_BIN/}pg_config
modules=$("$pg_config" --pkglibdir)
if [[ ! $modules =~ /usr/lib/postgresql/([0-9]+)/lib$ ]]; then
	echo "the tests' PostgreSQL is not Debian's, so it does not get $*" >&2
	exit
fi
major=${BASH_REMATCH[1]}
unpacked=${modules%"${BASH_REMATCH[0]}"}

for name in "$@"; do
	deploy/setup.sh "$name" "$major"
	[ -n "$unpacked" ] || continue
	files=("$name*")
	[ "$name" != postgis ] || files+=('address_standardizer*')
	for dir in "/usr/lib/postgresql/$major/lib" "/usr/share/postgresql/$major/extension"; do
		for pattern in "${files[@]}"; do
			find "$dir" -maxdepth 1 -name "$pattern" -exec ln -sf -t "$unpacked$dir" {} +
		done
	done
done
