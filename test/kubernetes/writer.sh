#!/usr/bin/env bash
# writer.sh HOSTS is the client of run.sh, in a pod. While /tmp/write exists, it commits four rows a second through the first of
# the hosts that takes it. /tmp/acknowledged lists the rows whose COMMIT has returned, and /tmp/sessions counts the attempts to connect.
export PGPASSWORD=secret PGCONNECT_TIMEOUT=5
: >/tmp/acknowledged
for ((session = 1; ; session++)); do
	until [ -e /tmp/write ]; do sleep 1; done
	echo $session >/tmp/sessions
	for ((id = session * 1000000; ; id++)); do
		[ -e /tmp/write ] && printf 'INSERT INTO orders VALUES (%d);\n\\echo %d\n' $id $id || break
		sleep 0.25
	done | psql -q -v ON_ERROR_STOP=1 "host=$1 user=shop dbname=app sslmode=require" >>/tmp/acknowledged
	sleep 1
done
