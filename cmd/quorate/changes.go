package main

// installationChanges is what quorate check says of a server in which nothing is installed yet. The page
// docs/start/before-you-install.md has the same list.
const installationChanges = `the installation will:
  - set synchronous_standby_names, and default_transaction_read_only where the region does not lead
  - create the schemas quorate, quorate_fence, pg_quorate_builtins and pg_quorate_slots, a publication, a replication slot,
    replication origins, event triggers, and triggers on each table
  - set REPLICA IDENTITY FULL on tables without a primary key
  - rename inet_client_addr, setval and the built-in functions that write large objects or logical messages, handle
    replication origins or tell of transactions, recovery and WAL positions, such as lo_create to quorate_lo_create,
    and put wrappers under their names
  - redefine pg_stat_activity, so that ordinary roles do not see the sidecar's sessions
  - write directly to system catalogs, such as pg_proc, pg_trigger, pg_depend, pg_class and pg_type
  - create event triggers and wrappers that refuse tables, sequences and large objects in the server's other databases
  - make its objects parts of the extension plpgsql, which keeps them out of every dump
  quorate uninstall takes this back. pg_upgrade refuses the database until you run SELECT quorate.before_pg_upgrade()
`
