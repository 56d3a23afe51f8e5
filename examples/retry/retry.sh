# Set url to the connection string. The loop has no limit, so give it a deadline.

# retry runs SQL that is safe to repeat. psql exits with 2 when it has no connection.
retry() {
	until { said=$(psql "$url" -qAtX -v ON_ERROR_STOP=1 -v VERBOSITY=verbose -c "$1" 2>&1 >&3); } 3>&1; do
		status=$?
		echo "$said" >&2
		case $status$said in 2* | *" 40001: "*) sleep 0.2 ;; *) return 1 ;; esac
	done
}
