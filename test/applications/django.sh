#!/usr/bin/env bash
# Prints a directory with Python, Django, psycopg and Gunicorn from conda-forge, which it fills once on a machine. Its folder debian/ has
# django-pgschemas, a fork of django-tenants: neither conda-forge nor Debian has the original. The package is only unpacked.
# It returns 3 if there is no micromamba or no apt-get.
set -euo pipefail

# django-pgschemas imports psycopg2 for the names of its errors. Django connects with psycopg 3.
packages=(python=3.14 django=6.0 psycopg=3.3 psycopg2 gunicorn)

for tool in micromamba apt-get; do
	command -v $tool >/dev/null || {
		echo "$tool, which fetches Django, is not on the PATH" >&2
		exit 3
	}
done

cache=${XDG_CACHE_HOME:-$HOME/.cache}/quorate
[ "$(id -u)" -ne 0 ] || cache=/var/cache/quorate
dir=$cache/django-$(cksum <<<"${packages[*]}" | cut -d' ' -f1)
umask 022
mkdir -p "$cache"
exec 9>"$dir.lock"
flock -w 1800 9

# apt reads lists of packages of its own, which needs no root and leaves the system's lists alone.
apt() {
	LC_ALL=C apt-get -o Dir::State::Lists="$dir/apt/lists" -o Dir::Cache="$dir/apt/cache" -o Acquire::Languages=none "$@"
}

if [ ! -e "$dir/complete" ]; then
	rm -rf "$dir"
	micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge "${packages[@]}" >&2
	mkdir -p "$dir/apt/lists/partial" "$dir/apt/cache/archives/partial" "$dir/apt/packages"
	apt update -qq -o APT::Update::Error-Mode=any >&2
	chown _apt "$dir/apt/packages" 2>/dev/null || true # As root, apt-get downloads as that user.
	(cd "$dir/apt/packages" && apt download -qq python3-django-pgschemas >&2)
	dpkg -x "$dir"/apt/packages/*.deb "$dir/debian"
	rm -r "$dir/apt"
	touch "$dir/complete"
fi
echo "$dir"
