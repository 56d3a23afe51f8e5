// Package sidecar is the process beside one region's PostgreSQL: it builds the parts,
// runs them and stops them. Its subpackages do the work:
//
//   - cluster: this region's identity, and what it knows of the others
//   - pgserver: a client of this region's PostgreSQL server
//   - shard: one shard in this region, from capture to replay
//   - config, admin: region.yaml; the interface for operators and probes
//   - gateway: takes clients' sessions to the region that leads their shard
//   - credentials: certificates
//   - diagnosis: what is wrong with a cluster; examine.go looks at this region
//
// The first shard is main: sidecar.go names it, takepart.go builds it with its consensus
// group, and the identity in package cluster is that of its replica. The others have
// replicas with the same number, which shard.Region starts when main's log tells of them.
// These know main only: cluster.Member.Serve and statusmetrics.go.
//
// # Ports
//
//	listen.peer          other regions: cluster.Serve; takepart.go registers what it answers
//	listen.admin, probes paxosctl; load balancers and Prometheus: package admin
//	listen.postgres, postgres_read  applications: package gateway
//	listen.nats, nats_cluster  the change feed: replication/feed
//
// A port that must answer before the region has joined the cluster starts in run
// (sidecar.go), like the admin port.
//
// # Goroutines
//
// Every goroutine belongs to an errgroup: the first that fails ends the others, and
// their owner waits for all. From the outermost in:
//
//	Run           the admin port; reloading certificates; the gateway, its sessions; giving back memory;
//	              entering the cluster; then takePart
//	takePart      the consensus engine and its transport; the port for other regions;
//	              whether this replica was superseded; the rates of other regions' clocks;
//	              Shard.Run
//	Shard.Run     spans of traced commits; members that caught up; hand-back; a full
//	              disk; the change feed; the database's incarnations, one after the other
//	incarnation   the learner, which reads the log once; healing; deadlocks; sessions with
//	              PostgreSQL, one after the other
//	session       capture, replay, promotion and demotion, sequence samples, watchdog, SQL
//	              views, PostgreSQL's roles and settings, truncating the log
//
// # Locks
//
// A goroutine that holds a lock may take only those further to the right:
//
//	cluster.Member.updating → cluster.Member.mu
//	Shard.applying (a token, held over SQL) → Shard.mu → stoppages.mu, recent.Commits, runner.Group
//	pgserver.Server.mu (held over SQL on the maintenance connection)
//
// Under Shard.mu no SQL runs and no other region is asked. The only method of the shard
// that the engine calls is NoteAccepted, which never waits for more than recent.Commits.
package sidecar
