#!/usr/bin/env bash
# Prints a directory with the programs of this test, which it fills once on a machine: gitea/ has
# conda-forge's build, and debian/ has Debian's packages of PowerDNS and Zabbix with the libraries that this
# system lacks. The packages are only unpacked, so no service starts and nothing is upgraded.
# It returns 3 if there is no micromamba or no apt-get.
set -euo pipefail

gitea=1.25.5
packages=(pdns-server pdns-backend-pgsql zabbix-server-pgsql zabbix-agent php-cli php-bcmath php-mbstring php-pgsql php-xml)

for tool in micromamba apt-get; do
	command -v $tool >/dev/null || {
		echo "$tool, which fetches the applications, is not on the PATH" >&2
		exit 3
	}
done

# As root the programs run as user postgres, who cannot enter root's home.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/quorate
[ "$(id -u)" -ne 0 ] || cache=/var/cache/quorate
dir=$cache/applications-$(cksum <<<"$gitea ${packages[*]}" | cut -d' ' -f1)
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
	mkdir -p "$dir/apt/lists/partial" "$dir/apt/cache/archives/partial" "$dir/apt/packages"
	micromamba create --yes --quiet --prefix "$dir/gitea" --override-channels --channel conda-forge "gitea=$gitea" >&2
	apt update -qq -o APT::Update::Error-Mode=any >&2
	needed=$(apt install --simulate --reinstall --no-install-recommends "${packages[@]}" | awk '$1 == "Inst" { print $2 }')
	chown _apt "$dir/apt/packages" 2>/dev/null || true # As root, apt-get downloads as that user.
	# The frontend depends on a web server, for which PHP's own stands in.
	# shellcheck disable=SC2086
	(cd "$dir/apt/packages" && apt download -qq $needed zabbix-frontend-php >&2)
	for package in "$dir"/apt/packages/*.deb; do
		dpkg -x "$package" "$dir/debian"
	done
	rm -r "$dir/apt"
	touch "$dir/complete"
fi
echo "$dir"
