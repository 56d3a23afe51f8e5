#!/bin/sh
# Prints the version that the git tag gives, in the form that dpkg and rpm order as it is
# meant: 1.2.0 for tag v1.2.0, 1.3.0~rc1 for v1.3.0-rc1, 1.2.0+5.g1a2b3c4 five commits
# later, and 0.11.0~dev+812.g1a2b3c4 without a tag if 0.11.0 is the next release.
set -eu
cd "$(dirname "$0")/../.."
if [ -n "${VERSION:-}" ]; then
	echo "$VERSION"
elif tag=$(git describe --tags --long --match 'v[0-9]*' 2>/dev/null); then
	commit=${tag##*-} tag=${tag%-*}
	since=${tag##*-} tag=${tag%-*}
	version=$(echo "${tag#v}" | sed 's/-/~/; s/-/./g')
	[ "$since" = 0 ] || version=$version+$since.$commit
	echo "$version"
elif commit=$(git rev-parse --short=7 HEAD 2>/dev/null); then
	next=$(sed -n 's/^const nextRelease = "\(.*\)"$/\1/p' sidecar/status/admin/build.go)
	echo "${next:?}~dev+$(git rev-list --count HEAD).g$commit"
else
	echo "version.sh: this is no clone; say which version it is: VERSION=1.2.0" >&2
	exit 1
fi
