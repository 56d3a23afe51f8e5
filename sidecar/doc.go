// Package sidecar is the process beside one region's PostgreSQL: it builds the parts,
// runs them and stops them. Its subpackages do the work; docs/internals/architecture.md lists them.
//
// The first shard is main, and the identity in package cluster is that of its replica. The
// others have replicas with the same number, which shard.Set starts when main's log tells of them.
//
// # Ports
//
//	listen.peer          other regions: cluster.Serve; process.serve registers what it answers
//	listen.admin, probes paxosctl; load balancers and Prometheus: package adminserver
//	listen.postgres, postgres_read  applications: package gateway
//	listen.nats, nats_cluster  the change feed: replication/feed
//
// A port that must answer before the region has joined the cluster starts in run,
// like the admin port.
//
// # Goroutines
//
// Every goroutine belongs to an errgroup: the first that fails ends the others, and
// their owner waits for all. From the outermost in:
//
//	Run           the admin port; reloading certificates; the gateway, its sessions; giving back memory;
//	              entering the cluster; then takePart
//	takePart      the consensus engine and its transport; the port for other regions;
//	              whether this replica was superseded; the rates of other regions' clocks; the parts
//	parts         changes of members; the change feed; the archiver; the region
//	region        the shards (spans of traced commits, hand-back, a full disk); deadlocks; the proofs of liveness; the
//	              database's incarnations, one after the other
//	incarnation   each shard's learner, which reads its log once; healing; connections to
//	              PostgreSQL, one after the other
//	connection    capture, sequence samples, watchdog, SQL views, PostgreSQL's roles and settings,
//	              truncating the logs; each shard's roles and replay
//
// # Locks
//
// A goroutine that holds a lock may take only those further to the right:
//
//	cluster.Member.updating → cluster.Member.mu
//	Shard.applying (a token, held over SQL) → the monitor → health.Board, replaystop.History,
//	    shardlog.Holds, recent.Commits, runner.Group, prover.Prover
//	pgserver.Server.mu (held over SQL on the maintenance connection)
//
// Under the monitor no SQL runs and no other region is asked. The only method of the shards
// that the engine calls is NoteAccepted, which never waits for more than recent.Commits.
package sidecar
