#!/bin/sh
# psql.sh URL [doubt]: see drivers_test.go.
url=$1

# retry
# retry runs SQL that is safe to repeat. psql exits with 2 when it has no connection.
retry() {
	until { said=$(psql "$url" -qAtX -v ON_ERROR_STOP=1 -v VERBOSITY=verbose -c "$1" 2>&1 >&3); } 3>&1; do
		status=$?
		echo "$said" >&2
		case $status$said in 2* | *" 40001: "*) sleep 0.2 ;; *) return 1 ;; esac
	done
}
# end

if [ "$2" = doubt ]; then
	errors=$(mktemp)
	trap 'rm "$errors"' EXIT
	id=
	row=0
	while [ -z "$id" ]; do
		written=$(seq $((row + 1)) $((row + 2000)) | sed "s/.*/INSERT INTO doubted VALUES ('psql', &);/" | psql "$url" -X -v ON_ERROR_STOP=1 2>"$errors" | wc -l)
		row=$((row + written + 1))
		id=$(sed -n 's/^DETAIL: *//p' "$errors" | grep :) || sleep 0.2
	done
	echo "$row $id"
	exit
fi
id=0
stop=f
while [ "$stop" = f ]; do
	id=$((id + 1))
	stop=$(retry "INSERT INTO driven VALUES ('psql', $id) ON CONFLICT DO NOTHING; SELECT EXISTS (SELECT FROM stop)") || exit 1
	echo "$id $id"
done
