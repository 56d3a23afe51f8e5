# Starts the region's server. The arguments are those of postgres.
set -e
trap 'exit 1' INT TERM
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  # The image never completes a first start that has failed after initdb. So that start runs in another directory, which
  # becomes the data directory when all is done, and at another address, where the sidecar does not find it.
  volume=${PGDATA%/*}
  new=$volume/.first-start
  rm -rf "$new"
  PGDATA=$new docker-entrypoint.sh postgres "$@" --listen_addresses=127.0.0.2 &
  until pg_isready --quiet --host=127.0.0.2 --username=postgres; do
    kill -0 $! 2>/dev/null
    sleep 0.2
  done
  kill -INT $!
  wait $!
  mv -T "$new" "$PGDATA"
  sync "$volume"
fi
# After a crash, the process id in this file may be one of the sidecar's, and the server would refuse to start.
rm -f "$PGDATA/postmaster.pid"
exec docker-entrypoint.sh postgres "$@"
