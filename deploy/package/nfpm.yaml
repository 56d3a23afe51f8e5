# The .deb and the .rpm, of a tree that install.sh made; build.sh calls this.
name: quorate
version: ${VERSION}
version_schema: none
release: "1"
arch: ${ARCH}
platform: linux
section: database
priority: optional
maintainer: The Quorate project
license: Apache-2.0
description: |
  Geo-replication for PostgreSQL that loses no acknowledged commit
  A sidecar beside each region's PostgreSQL server makes COMMIT wait until a
  majority of the regions has the transaction on disk, and applies it in the
  others in the same order. With paxosctl, which also runs a whole cluster on
  one machine to try.
umask: 0o022
contents:
  - src: ${TREE}
    dst: /
    type: tree
    expand: true
scripts:
  preinstall: deploy/package/scripts/preinstall.sh
  postinstall: deploy/package/scripts/postinstall.sh
  preremove: deploy/package/scripts/preremove.sh
  postremove: deploy/package/scripts/postremove.sh
overrides:
  deb:
    # Not needed by a witness.
    recommends:
      - postgresql (>= 15)
      - postgresql-contrib
    suggests:
      - bash-completion
