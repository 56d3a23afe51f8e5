#!/usr/bin/env bash
# fetch.sh helm|server prints the directory of Helm, or of kube-apiserver, kube-controller-manager and etcd.
# It installs them from conda-forge into a cache, once. Without micromamba it returns 3, or fails if CI=true.
set -euo pipefail

case ${1:-} in
helm) packages=(kubernetes-helm=4) ;;
server) packages=(kubernetes-server=1.34 etcd) ;;
*)
	echo "usage: fetch.sh helm|server" >&2
	exit 2
	;;
esac

cache=${XDG_CACHE_HOME:-$HOME/.cache}/quorate
[ "$(id -u)" -ne 0 ] || cache=/var/cache/quorate
dir=$cache/conda-${packages[0]/=/-}
umask 022
mkdir -p "$cache"
exec 9>"$dir.lock"
flock -w 1800 9

if [ ! -e "$dir/complete" ]; then
	if ! command -v micromamba >/dev/null; then
		echo "micromamba (https://mamba.readthedocs.io), which would install ${packages[*]}, is not on the PATH" >&2
		[ "${CI:-}" = true ] || exit 3
		exit 1
	fi
	rm -rf "$dir"
	micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge "${packages[@]}" >&2
	touch "$dir/complete"
fi
echo "$dir/bin"
