#!/bin/sh
# dpkg gives "remove" or "upgrade", rpm the number of versions that stay.
set -e
case "${1:-}" in remove | 0) ;; *) exit 0 ;; esac
if [ -d /run/systemd/system ]; then
	systemctl disable --now quorate.service
	# All instances: the pattern finds those that run, and the template those that are enabled.
	systemctl stop 'quorate@*.service'
	systemctl disable quorate@.service
fi
warn() { # DATA_DIR OPTIONS
	[ -e "$1/identity.json" ] || return 0
	echo "quorate: a server still waits for Quorate: a COMMIT hangs until its sidecar runs again, or until" >&2
	echo "  quorate uninstall $2" >&2
	echo "has taken it out, for which the package must be installed. See guides/maintenance.md, \"Uninstall\"." >&2
}
warn /var/lib/quorate "--config /etc/quorate/region.yaml"
for dir in /var/lib/quorate-instances/*; do
	warn "$dir" "--instance ${dir##*/}"
done
