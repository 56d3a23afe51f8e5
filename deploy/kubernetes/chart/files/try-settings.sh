# Starts a server that is thrown away, and has the sidecar's program judge it. The arguments are those of postgres.
set -e
initdb --no-sync --username=postgres --auth=trust >/dev/null
# This server must archive nothing, and has neither the region's files nor its huge pages.
postgres "$@" --archive_mode=off --ssl=off --hba_file="$PGDATA/pg_hba.conf" --ident_file="$PGDATA/pg_ident.conf" \
  --huge_pages=off --logging_collector=off --log_destination=stderr &
server=$!
trap 'kill -QUIT $server 2>/dev/null && wait $server || :' EXIT
until pg_isready --quiet --host=127.0.0.1 --username=postgres; do
  kill -0 $server 2>/dev/null
  sleep 0.2
done
createdb --host=127.0.0.1 --username=postgres --maintenance-db=template1 -- "$POSTGRES_DB"
/trial/quorate check --settings-only --config=/etc/quorate/region.yaml
