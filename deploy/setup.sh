#!/usr/bin/env bash
# Sets up what building, testing and the sandbox need, and does nothing when all
# is there: Go, and PostgreSQL's programs, of a version that Quorate knows. On Debian and
# Ubuntu the latter are installed, without a server of the system's own (none is
# made on port 5432). Elsewhere it says what is missing. `setup.sh drivers` adds what the
# tests of PostgreSQL's drivers need, `setup.sh browser` Chromium, for those of the console,
# `setup.sh pgbackrest` and `setup.sh pgbouncer` the peers of benchmarks, `setup.sh valgrind`
# the tool with which `make cost` counts instructions, `setup.sh plpgsql_check` that of test/sqlcheck,
# `setup.sh pgcopydb` and `setup.sh pglogical` the tools with which tests move a database in,
# `setup.sh postgis`, `setup.sh pg_partman` and `setup.sh pg_cron` those extensions, with a major version if it is not the newest installed one,
# `setup.sh logins` the LDAP server, HAProxy and PgBouncer for test/logins,
# and `setup.sh locales` the locales of the tests' worn servers.
set -euo pipefail
cd "$(dirname "$0")/.."

# The major versions of PostgreSQL, as in replication/pgversion.
oldest=15
newest=19

complain() {
	printf 'setup: %s\n' "$@" >&2
	exit 1
}

[ "$(uname -s)" = Linux ] || complain "the sandbox and the tests need Linux (timerfd, /proc, parent-death signals)"

command -v go >/dev/null ||
	complain "Go 1.27 or newer is needed, and no go is on the PATH: https://go.dev/dl/"
# In this module a go command since 1.21 fetches the version that go.mod asks
# for, unless that is forbidden or the network is away.
version=$(go env GOVERSION 2>&1) ||
	complain "Go 1.27 or newer is needed; go says: $version" "install it from https://go.dev/dl/"
minor=$(sed -n 's/^go1\.\([0-9]*\).*/\1/p' <<<"$version")
[ "${minor:-0}" -ge 27 ] || complain "Go 1.27 or newer is needed, $version is on the PATH: https://go.dev/dl/"

# server_bin prints the directory of the newest programs that are known.
server_bin() {
	local dir major best=0 best_dir=
	for dir in "${QUORATE_POSTGRES_BIN:-/nonexistent}" "$(pg_config --bindir 2>/dev/null || true)" /usr/lib/postgresql/*/bin; do
		for program in postgres initdb pg_dump psql pgbench; do
			[ -x "$dir/$program" ] || continue 2
		done
		major=$("$dir/postgres" --version | sed -n 's/^postgres (PostgreSQL) \([0-9]*\).*/\1/p')
		if [ "${major:-0}" -ge $oldest ] && [ "$major" -le $newest ] && [ "$major" -gt "$best" ]; then
			best=$major best_dir=$dir
		fi
	done
	[ -n "$best_dir" ] && echo "$best_dir"
}

# become_root sets as_root, or says that installing $1 needs root.
become_root() {
	as_root=()
	if [ "$(id -u)" -ne 0 ]; then
		sudo -n true 2>/dev/null || complain "$1 is missing and installing it needs root: run sudo deploy/setup.sh $2"
		as_root=(sudo -n)
	fi
	export DEBIAN_FRONTEND=noninteractive
}

install_postgresql() {
	local candidate server=postgresql
	command -v apt-get >/dev/null ||
		complain "PostgreSQL $oldest to $newest is missing: postgres, initdb, psql, pg_dump, pgbench." \
			"install its server, client and contrib packages, with pg_config on the PATH; only Debian's and Ubuntu's are installed from here"
	become_root "PostgreSQL $oldest to $newest" ""
	echo "setup: installing PostgreSQL"
	"${as_root[@]}" apt-get update -q
	candidate=$(apt-cache policy postgresql | sed -n 's/^  Candidate: \([0-9]*\).*/\1/p')
	if [ "${candidate:-0}" -gt $newest ]; then
		# Newer than is known; PostgreSQL's own packages have the others beside it.
		candidate=$newest server=postgresql-$newest
		apt-cache show "$server" >/dev/null 2>&1 || candidate=
	fi
	[ "${candidate:-0}" -ge $oldest ] ||
		complain "PostgreSQL $oldest to $newest is needed, and this system does not offer it:" \
			"add PostgreSQL's own packages (https://www.postgresql.org/download/linux/) and run this again"
	# No server of the system's own: told to postgresql-common before the server
	# package is installed, and taken back after, since it is the user's to decide
	# what a later installation does.
	"${as_root[@]}" apt-get install -y -q --no-install-recommends postgresql-common
	local note=/etc/postgresql-common/createcluster.d/quorate-setup.conf
	"${as_root[@]}" mkdir -p "$(dirname "$note")"
	"${as_root[@]}" sh -c "echo 'create_main_cluster = false' >$note"
	local result=0
	"${as_root[@]}" apt-get install -y -q --no-install-recommends "$server" postgresql-contrib || result=$?
	"${as_root[@]}" rm -f "$note"
	[ "$result" -eq 0 ] || complain "apt-get could not install postgresql, see above"
}

if ! server_bin >/dev/null; then
	install_postgresql
	server_bin >/dev/null || complain "PostgreSQL was installed, and yet postgres, initdb, psql, pg_dump and pgbench of $oldest to $newest are not found"
fi
if [ "$(id -u)" -eq 0 ] && ! id postgres >/dev/null 2>&1; then
	complain "as root the servers run as user postgres, which is missing: useradd --system postgres"
fi

# install_drivers installs psycopg and what builds on it, the JDBC driver with HikariCP and a
# compiler for Java, and ActiveRecord. Debian's Node.js is too old, so that is left to the user.
install_drivers() {
	local missing=() node_major
	node_major=$(node --print 'parseInt(process.versions.node)' 2>/dev/null) || node_major=0
	[ "$node_major" -ge 26 ] || complain "the tests of drivers need Node.js 26 or newer, with npm, on the PATH: https://nodejs.org/en/download"
	for module in psycopg psycopg2 asyncpg django sqlalchemy; do
		python3 -c "import $module" 2>/dev/null || /usr/bin/python3 -c "import $module" 2>/dev/null || missing+=("python3-$module")
	done
	[ -e /usr/share/java/postgresql.jar ] || missing+=(libpostgresql-jdbc-java)
	[ -e /usr/share/java/HikariCP.jar ] || missing+=(libhikaricp-java)
	command -v javac >/dev/null || missing+=(default-jdk-headless)
	ruby -e 'require "active_record"; require "pg"' 2>/dev/null || missing+=(ruby-activerecord ruby-pg)
	[ ${#missing[@]} -eq 0 ] && return
	command -v apt-get >/dev/null || complain "the tests of drivers need what Debian has in the packages ${missing[*]}"
	become_root "${missing[*]}" drivers
	echo "setup: installing ${missing[*]}"
	"${as_root[@]}" apt-get update -q
	"${as_root[@]}" apt-get install -y -q --no-install-recommends "${missing[@]}"
}

# install_pgbouncer installs PgBouncer without its service.
install_pgbouncer() {
	command -v pgbouncer >/dev/null && return
	command -v apt-get >/dev/null || complain "the tests of drivers and some benchmarks need pgbouncer on the PATH"
	become_root pgbouncer "$1"
	echo "setup: installing pgbouncer"
	"${as_root[@]}" apt-get update -q
	"${as_root[@]}" apt-get install -y -q --no-install-recommends pgbouncer
	if [ -d /run/systemd/system ]; then
		"${as_root[@]}" systemctl disable --now pgbouncer
	fi
}

if [ "${1:-}" = drivers ]; then
	install_drivers
fi

if [ "${1:-}" = drivers ] || [ "${1:-}" = pgbouncer ]; then
	install_pgbouncer "$1"
fi

# install_server PROGRAM installs the package of that name, without its service.
install_server() {
	command -v "$1" >/dev/null && return
	command -v apt-get >/dev/null || complain "the tests of logins need $1 on the PATH"
	become_root "$1" logins
	echo "setup: installing $1"
	"${as_root[@]}" apt-get update -q
	"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$1"
	if [ -d /run/systemd/system ]; then
		"${as_root[@]}" systemctl disable --now "$1"
	fi
}

if [ "${1:-}" = logins ]; then
	PATH=$PATH:/usr/sbin
	for program in slapd haproxy pgbouncer; do
		install_server "$program"
	done
fi

if [ "${1:-}" = pgbackrest ] && ! command -v pgbackrest >/dev/null; then
	command -v apt-get >/dev/null || complain "a test and the benchmark of backups need pgbackrest on the PATH"
	become_root pgbackrest pgbackrest
	echo "setup: installing pgbackrest"
	"${as_root[@]}" apt-get update -q
	"${as_root[@]}" apt-get install -y -q --no-install-recommends pgbackrest
fi

if [ "${1:-}" = iproute2 ] && ! command -v ip >/dev/null; then
	command -v apt-get >/dev/null || complain "the tests of networks need ip, of iproute2, on the PATH"
	become_root iproute2 iproute2
	echo "setup: installing iproute2"
	"${as_root[@]}" apt-get update -q
	"${as_root[@]}" apt-get install -y -q --no-install-recommends iproute2
fi

if [ "${1:-}" = valgrind ] && ! command -v valgrind >/dev/null; then
	command -v apt-get >/dev/null || complain "make cost needs valgrind on the PATH"
	become_root valgrind valgrind
	echo "setup: installing valgrind"
	"${as_root[@]}" apt-get update -q
	"${as_root[@]}" apt-get install -y -q --no-install-recommends valgrind
fi

# install_module TARGET MODULE [PACKAGE] installs a module for Debian's server. It never upgrades that server, which may be running.
install_module() {
	local servers=(/usr/lib/postgresql/${module_major:-*}/bin/postgres) major packages plan
	if [ ! -x "${servers[-1]}" ] || ! command -v apt-get >/dev/null; then
		echo "setup: $1 needs PostgreSQL from Debian's packages, so it is not installed" >&2
		return
	fi
	major=$(cut -d/ -f5 <<<"${servers[-1]}")
	packages=(--no-install-recommends --no-upgrade "postgresql-$major" "postgresql-$major-$2" "${@:3}")
	become_root "$1" "$1"
	echo "setup: installing $1"
	"${as_root[@]}" apt-get update -q
	plan=$(LC_ALL=C apt-get install --simulate "${packages[@]}")
	if grep -E '^Inst (postgresql|libpq)[^ ]* \[' <<<"$plan" >&2; then
		complain "postgresql-$major-$2 would upgrade these packages: stop your servers, and install it yourself"
	fi
	"${as_root[@]}" apt-get install -y -q "${packages[@]}"
}

if [ "${1:-}" = plpgsql_check ] && ! compgen -G '/usr/lib/postgresql/*/lib/plpgsql_check.so' >/dev/null; then
	install_module plpgsql_check plpgsql-check
fi

if [ "${1:-}" = pglogical ] && ! compgen -G '/usr/lib/postgresql/*/lib/pglogical.so' >/dev/null; then
	install_module pglogical pglogical
fi

if [ "${1:-}" = pgcopydb ] && ! { command -v pgcopydb && compgen -G '/usr/lib/postgresql/*/lib/wal2json.so'; } >/dev/null; then
	install_module pgcopydb wal2json pgcopydb
fi

declare -A extension_packages=([postgis]=postgis-3 [pg_partman]=partman [pg_cron]=cron)
if [ -n "${extension_packages[${1:-none}]:-}" ] && ! compgen -G "/usr/share/postgresql/${2:-*}/extension/$1.control" >/dev/null; then
	module_major=${2:-} install_module "$1" "${extension_packages[$1]}"
fi

# install_locale compiles a locale into a directory of its own, which the system's locale-gen leaves alone.
install_locale() {
	become_root "the locale $1.utf8" locales
	if [ ! -e "/usr/share/i18n/locales/$1" ]; then
		command -v apt-get >/dev/null || complain "the tests need the locale $1.utf8"
		"${as_root[@]}" apt-get update -q
		"${as_root[@]}" apt-get install -y -q --no-install-recommends locales
	fi
	echo "setup: installing the locale $1.utf8"
	"${as_root[@]}" localedef --no-archive -i "$1" -f UTF-8 "$1.utf8"
}

if [ "${1:-}" = locales ]; then
	for name in ja_JP tr_TR; do
		grep -qx "$name.utf8" <<<"$(locale -a)" || install_locale "$name"
	done
fi

if [ "${1:-}" = browser ] && ! command -v chromium >/dev/null; then
	command -v apt-get >/dev/null || complain "the tests of the console need chromium on the PATH"
	become_root chromium browser
	echo "setup: installing chromium"
	"${as_root[@]}" apt-get update -q
	"${as_root[@]}" apt-get install -y -q --no-install-recommends chromium fonts-dejavu-core
fi
