#!/bin/sh
# install.sh PROGRAMS MANUAL: copies the programs, and all that belongs to them, to
# $DESTDIR$PREFIX. Nothing is started, and no configuration is written.
set -eu
cd "$(dirname "$0")/../.."
programs=$1 manual=$2
prefix=${PREFIX-/usr/local}
root=${DESTDIR:-}$prefix
doc=$root/share/doc/quorate

put() { # MODE FILE DIRECTORY
	mkdir -p "$3"
	install -m "$1" "$2" "$3/"
}

put 0755 "$programs/quorate" "$root/bin"
put 0755 "$programs/paxosctl" "$root/bin"
mkdir -p "$root/lib/systemd/system" "$root/share/man/man1"
for unit in quorate.service quorate@.service; do
	sed "s|/usr/local/bin/|${PREFIX:-/usr/local}/bin/|" "deploy/systemd/$unit" >"$root/lib/systemd/system/$unit"
	chmod 0644 "$root/lib/systemd/system/$unit"
done
for page in "$manual"/man1/*.1; do
	gzip -9n <"$page" >"$root/share/man/man1/${page##*/}.gz"
	chmod 0644 "$root/share/man/man1/${page##*/}.gz"
done
for name in quorate paxosctl; do
	put 0644 "$manual/bash/$name" "$root/share/bash-completion/completions"
	put 0644 "$manual/zsh/_$name" "$root/share/${ZSH_DIR:-zsh/site-functions}"
	put 0644 "$manual/fish/$name.fish" "$root/share/fish/vendor_completions.d"
done
put 0644 deploy/prometheus/quorate.rules.yml "$root/share/quorate/prometheus"
put 0644 deploy/grafana/quorate.json "$root/share/quorate/grafana"
put 0644 README.md "$doc"
put 0644 CHANGELOG.md "$doc"
put 0644 LICENSE "$doc"
put 0644 deploy/package/region.yaml "$doc/examples"
for example in examples/retry/*; do
	put 0644 "$example" "$doc/examples/retry"
done
for page in docs/* docs/*/*; do
	[ -d "$page" ] || put 0644 "$page" "$doc/${page%/*}"
done
