// Package applications runs other people's programs on one cluster: Gitea, PowerDNS, Zabbix and
// graphile-worker. make test-release PART=applications runs it.
//
// Each program is installed by the steps of its own guide, through a follower's gateway and with a role that
// is no superuser. Each has a database of its own. Users then work with all programs during a transfer and
// two failovers. Whatever a program has accepted, it must show once, also after its database was dropped and
// restored from its own backup.
//
// A second cluster runs DBOS through a failover, and SpiceDB with a follower as its read replica.
// A third one has shards, and runs the Django service in tenants/ through sign-ups, a migration, a transfer and a failover.
//
// The programs listen on loopback only, and everything with which they would call out is switched off.
//
// The scripts fetch.sh, spicedb.sh and django.sh put the programs into a cache. The Django service runs alone with:
//
//	go test -v ./test/applications -applications -run '^TestTenants$'
package applications
