#!/bin/sh
# compile.sh DIR: static programs of this version in DIR, for GOARCH.
set -eu
cd "$(dirname "$0")/../.."
version=$(deploy/package/version.sh)
CGO_ENABLED=0 go build -buildvcs=auto -trimpath -ldflags "-s -w -X quorate/sidecar/status/admin.version=$version" -o "$1/" ./cmd/...
