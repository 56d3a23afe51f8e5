#!/bin/sh
# Refuses an upgrade while a region.yaml lacks a key without which the new sidecar may not start. The installed
# program cannot judge that, because it may not know the keys. dpkg gives "upgrade", and rpm the number of
# versions that will be installed.
set -e
case "${1:-}" in upgrade | [2-9]) ;; *) exit 0 ;; esac

# key NAME: the pattern of a key, in YAML's block style or flow style.
key() { printf '[ {,]%s *:' "$1"; }

# says FILE PATTERN: whether the file matches, as one line without comments and quotes.
says() {
	sed -E -e 's/(^|[[:space:]])#.*//' -e 's/.*/ & /' "$1" | tr -d "\"'" | tr '\t\r\n' '   ' | grep -qE "$2"
}

refused=
lacks() { # FILE ADVICE...
	refused=yes
	printf 'quorate: %s %s\n' "$1" "$2" >&2
	shift 2
	printf '  %s\n' "$@" >&2
}

for file in "${QUORATE_ROOT:-}"/etc/quorate/region.yaml "${QUORATE_ROOT:-}"/etc/quorate-instances/*/region.yaml; do
	[ -f "$file" ] || continue
	says "$file" "$(key enforce_pg_hba) *(true|True|TRUE|false|False|FALSE)[ ,}]" || lacks "$file" "does not state enforce_pg_hba." \
		"If it is off, the gateway admits a role's password from any address. Add lines for your applications to" \
		"pg_hba.conf, reload the server, and write \"enforce_pg_hba: true\"; or write \"enforce_pg_hba: false\"."
	says "$file" "$(key tls).*($(key cert) */|$(key insecure) *(true|True|TRUE)[ ,}])" || lacks "$file" "has neither certificates nor tls.insecure." \
		"Without certificates, anyone who can reach the sidecar's ports can read and change everything. Move to TLS, or" \
		"write \"tls: {insecure: true}\". Older programs refuse that key, so repeat the upgrade before you restart the sidecar."
done
[ -z "$refused" ] || {
	echo "quorate: nothing was replaced. Edit the file and repeat the upgrade. See guides/security.md in the manual." >&2
	exit 1
}
