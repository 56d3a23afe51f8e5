#!/usr/bin/env bash
# Prints the path of SpiceDB, which it compiles once on a machine, because neither Debian nor conda-forge has a package.
# That takes about four minutes of processor time.
set -euo pipefail

version=v1.56.2

cache=${XDG_CACHE_HOME:-$HOME/.cache}/quorate
[ "$(id -u)" -ne 0 ] || cache=/var/cache/quorate
dir=$cache/spicedb-$version
umask 022
mkdir -p "$cache"
exec 9>"$dir.lock"
flock -w 1800 9

if [ ! -e "$dir/complete" ]; then
	GOBIN=$dir go install -ldflags='-s -w' "github.com/authzed/spicedb/cmd/spicedb@$version" >&2
	touch "$dir/complete"
fi
echo "$dir/spicedb"
