#!/bin/sh
# dpkg gives "remove" or "upgrade", rpm the number of versions that stay.
set -e
case "${1:-}" in remove | 0) ;; *) exit 0 ;; esac
if [ -d /run/systemd/system ]; then
	systemctl disable --now quorate.service
fi
if [ -e /var/lib/quorate/identity.json ]; then
	echo "quorate: this server still waits for Quorate: a COMMIT hangs until the sidecar runs again, or until" >&2
	echo "  quorate uninstall --config /etc/quorate/region.yaml" >&2
	echo "has taken it out, for which the package must be installed. See guides/maintenance.md, \"Uninstall\"." >&2
fi
