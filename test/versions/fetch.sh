#!/usr/bin/env bash
# fetch.sh MAJOR prints the directory of the programs of PostgreSQL's newest minor release of that
# major version: Debian's for 15, and conda-forge's for the others. It puts them into a cache, beside
# what is installed, and upgrades nothing. It asks for the newest release at most once an hour.
#
# fetch.sh MAJOR pgvector prints that of the newest one for which conda-forge has pgvector, with that extension.
#
# If no release is on offer, it takes the one in /usr/lib/postgresql/MAJOR/bin, or else returns 3.
# With CI=true it fails instead, so that CI neither skips a version nor tests an older release.
set -euo pipefail

major=${1:-}
extension=${2:-}
[[ $major =~ ^[0-9]+$ && $extension =~ ^(pgvector)?$ ]] || {
	echo "usage: fetch.sh MAJOR [pgvector]" >&2
	exit 2
}
installed=/usr/lib/postgresql/$major/bin

fail() {
	printf 'PostgreSQL %s: %s\n' "$major" "$1" >&2
	exit "${2:-1}"
}

has_programs() {
	local program
	for program in postgres initdb pg_dump psql pgbench; do
		[ -x "$1/$program" ] || return 1
	done
}

# not_offered ends the script with the installed release, if there is one. $1 says why.
not_offered() {
	[ "${CI:-}" != true ] || fail "$1"
	has_programs "$installed" || fail "$1, and none is installed in $installed" 3
	echo "PostgreSQL $major: $1; the installed release is used" >&2
	echo "$installed"
	exit
}

# apt reads lists of packages of its own, which needs no root and leaves the system's lists alone.
apt() {
	"apt-$1" -o Dir::State::Lists="$cache/apt/lists" -o Dir::Cache="$cache/apt/cache" -o Acquire::Languages=none "${@:2}"
}

# from_debian sets bin to the programs of the newest release that the system's sources offer.
from_debian() {
	local version dir program
	command -v apt-get >/dev/null || not_offered "this system has no apt-get"
	mkdir -p "$cache/apt/lists/partial" "$cache/apt/cache/archives/partial"
	apt get update -qq -o APT::Update::Error-Mode=any >&2 || not_offered "apt-get could not read the lists of packages"
	version=$(LC_ALL=C apt cache policy "postgresql-$major" | sed -n 's/^  Candidate: \([0-9].*\)/\1/p')
	[ -n "$version" ] || not_offered "this system offers no package postgresql-$major"
	if has_programs "$installed" && [ "$(dpkg-query -W -f '${Version}' "postgresql-$major" 2>/dev/null)" = "$version" ]; then
		bin=$installed
		return
	fi
	dir=$cache/debian-postgresql-${version//[^0-9a-z.-]/-}
	bin=$dir/bin
	[ ! -e "$dir/complete" ] || return 0
	rm -rf "$dir"
	mkdir -p "$bin" "$dir/packages"
	chown _apt "$dir/packages" 2>/dev/null || true # As root, apt-get downloads as that user.
	(cd "$dir/packages" && apt get download -qq "postgresql-$major=$version" "postgresql-client-$major=$version" libpq5 >&2) ||
		fail "apt-get could not download $version"
	for package in "$dir"/packages/*.deb; do
		dpkg -x "$package" "$dir/root"
	done
	rm -r "$dir/packages"
	# The programs find their share and lib directories relative to themselves. Only libpq has to be named.
	for program in "$dir/root$installed"/*; do
		printf '#!/bin/sh\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$(dirname "$dir"/root/usr/lib/*/libpq.so.5)" "$program" >"$bin/${program##*/}"
	done
	chmod 755 "$bin"/*
	{ "$bin/postgres" --version && "$bin/psql" --version; } >&2 ||
		fail "its programs do not run here; they need the libraries that the package postgresql-$major depends on"
	touch "$dir/complete"
}

# from_conda sets bin to the programs of the newest release that conda-forge has.
from_conda() {
	local channel=(--override-channels --channel conda-forge) version dir
	command -v micromamba >/dev/null || not_offered "micromamba (https://mamba.readthedocs.io), which would install it, is not on the PATH"
	version=$(micromamba search --json "${channel[@]}" "postgresql=$major" | sed -n "s/^ *\"version\": \"\($major\.[0-9]*\)\".*/\1/p" | sort -V | tail -1) ||
		not_offered "micromamba could not search conda-forge"
	[ -n "$version" ] || not_offered "conda-forge has no build"
	dir=$cache/conda-postgresql-$version
	bin=$dir/bin
	[ ! -e "$dir/complete" ] || return 0
	rm -rf "$dir"
	micromamba create --yes --quiet --prefix "$dir" "${channel[@]}" "postgresql=$version" >&2 || fail "micromamba could not install $version from conda-forge"
	"$bin/postgres" --version >&2 || fail "its programs do not run here"
	touch "$dir/complete"
}

# with_extension sets bin to the programs of an environment of their own, because the extension may need an older release.
with_extension() {
	local dir=$cache/conda-postgresql-$major-$extension
	bin=$dir/bin
	[ ! -e "$dir/complete" ] || return 0
	command -v micromamba >/dev/null || fail "micromamba (https://mamba.readthedocs.io), which would install $extension, is not on the PATH"
	rm -rf "$dir"
	micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge "postgresql=$major" "$extension" >&2 ||
		fail "micromamba could not install it with $extension from conda-forge"
	touch "$dir/complete"
}

# As root the servers run as user postgres, who cannot enter root's home.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/quorate
[ "$(id -u)" -ne 0 ] || cache=/var/cache/quorate
umask 022
mkdir -p "$cache"
# One fetch at a time: the programs know their directory, so it cannot be moved into place.
exec 9>"$cache/postgresql-$major.lock"
flock -w 1800 9 || fail "another fetch has not ended within half an hour"

if [ -n "$extension" ]; then
	with_extension
	echo "$bin"
	exit
fi

newest=$cache/postgresql-$major.newest
if [ -n "$(find "$newest" -mmin -60 2>/dev/null)" ] && has_programs "$(cat "$newest")"; then
	cat "$newest"
	exit
fi
if [ "$major" = 15 ]; then
	from_debian
else
	from_conda
fi
echo "$bin" | tee "$newest"
