package config

import (
	"path/filepath"
	"strings"
	"time"
)

// Config is the configuration of one region's sidecar. It is a plain value:
// copy it, do not change one that is in use. A running sidecar reads regions and
// shared settings from Current.
type Config struct {
	// Cluster is the name of the cluster. Sidecars of different clusters refuse each
	// other.
	Cluster string `yaml:"cluster"`
	// Region is the name of this region, as listed in regions.
	Region string `yaml:"region"`
	// DataDir is the absolute path of the directory for the sidecar's state. Each
	// sidecar needs its own.
	DataDir string `yaml:"data_dir"`
	// Postgres is this region's own server, the only one the sidecar connects to.
	Postgres Postgres `yaml:"postgres"`
	// Listen holds the addresses this sidecar serves.
	Listen Listen `yaml:"listen"`
	TLS    TLS    `yaml:"tls"`
	// Regions lists the regions of the cluster, this one included, at addresses
	// as seen from here.
	Regions []Region `yaml:"regions"`
	// ClusterRecord is whether a new cluster begins with a [record](../guides/members.md), made from the
	// file of the first region. Regions and shared settings are then changed with paxosctl.
	// That region creates a cluster only while the file create-cluster is in its data_dir,
	// so that it makes no second one after it has lost its disk.
	ClusterRecord bool `yaml:"cluster_record,omitempty"`
	// PreferredLeader is the region that should lead: at an election the others let it
	// go first. Empty: none. When the cluster is new, they wait up to two leases for
	// its database to be ready, provided that its sidecar runs. Leadership returns to
	// it from another region only with leader_hand_back.
	PreferredLeader string `yaml:"preferred_leader"`
	// LeaderHandBack is whether another leader returns leadership to preferred_leader,
	// with a planned transfer, once both have been healthy for four leases. If the
	// preferred region keeps losing it, the attempts become less frequent. Must be the
	// same in every region.
	LeaderHandBack bool `yaml:"leader_hand_back"`
	// ReplicateRoles is whether roles are replicated from the leader, with their
	// passwords, memberships and settings, and their privileges on the database and on
	// parameters. Must be the same in every region.
	ReplicateRoles bool `yaml:"replicate_roles"`
	// DurabilityRegions is the number of regions that can be lost for good without
	// losing an acknowledged commit. It changes nothing by itself: state it to accept
	// kinds and quorums that survive less than the loss of any minority of the voters,
	// which are refused otherwise. A wrong number is refused. -1: not stated.
	DurabilityRegions int `yaml:"durability_regions"`
	// RemoteApplyRegions is the list of regions that must have applied a commit before
	// it returns, if its session has synchronous_commit = remote_apply. Such commits
	// wait while one of these regions is down. Empty: remote_apply has the effect of
	// on. Must be the same in every region.
	RemoteApplyRegions []string `yaml:"remote_apply_regions,omitempty"`
	// EnforcePgHBA is whether a client of a gateway is admitted by [its own line of
	// pg_hba.conf](../guides/security.md#pg_hbaconf). If false, only the line for the sidecar's address
	// counts, and logins that their own line would refuse are logged. The file of an
	// [upgraded region](../upgrading.md) must state it, unless the cluster record does. Must be the same in every region.
	EnforcePgHBA bool `yaml:"enforce_pg_hba"`
	// PeerCompression is whether entries are compressed on their way to the other
	// regions: on, off, or auto, which is on unless the other region is on this machine.
	// It needs tls.
	PeerCompression string `yaml:"peer_compression"`
	// StallTimeout is the time within which writes go on in another region if this one leads and
	// [stalls](../troubleshooting.md#a-region-is-stalled): its PostgreSQL or a disk hangs, while
	// the sidecar runs. The region steps down after two thirds of this time.
	StallTimeout time.Duration `yaml:"stall_timeout"`

	Gateway        Gateway        `yaml:"gateway"`
	Consensus      Consensus      `yaml:"consensus"`
	Log            Log            `yaml:"log"`
	Capture        Capture        `yaml:"capture"`
	Replay         Replay         `yaml:"replay"`
	Snapshot       Snapshot       `yaml:"snapshot"`
	Rewind         Rewind         `yaml:"rewind"`
	Verify         Verify         `yaml:"verify"`
	Tracing        Tracing        `yaml:"tracing"`
	Feed           Feed           `yaml:"feed"`
	Backup         Backup         `yaml:"backup"`
	TransactionLog TransactionLog `yaml:"transaction_log"`
	Logging        Logging        `yaml:"logging"`

	statesEnforcement bool // the file has a value for enforce_pg_hba

	source    *source    // see Edited; nil without a file
	directory *Directory // see Current
	record    *Record    // that regions and shared settings were taken from
}

// Postgres is the connection to this region's server.
type Postgres struct {
	// DSN is a URL or keyword/value connection string for the [first database](../guides/databases.md). It
	// must name one server. The role must be a superuser, unless superuser names one.
	DSN string `yaml:"dsn"`
	// Superuser is a superuser role that the role in dsn may take on by SET ROLE. The role
	// in dsn can then be an ordinary one, and takes on the superuser only in sessions that
	// need it. Empty: the role in dsn is a superuser.
	Superuser string `yaml:"superuser"`
	// BinDir is the directory of the client programs (pg_dump) for the server's major
	// version. Empty: the server's own if it is on this machine, else
	// /usr/lib/postgresql/MAJOR/bin if that exists, else PATH.
	BinDir string `yaml:"bin_dir"`
	// ApplicationName is the name of the sidecar's replication connection, which
	// synchronous_standby_names will list. It must begin with quorate, because the
	// sidecar tells its own sessions from clients' by that.
	ApplicationName string `yaml:"application_name"`
	// DefaultReadOnly is whether the sidecar sets default_transaction_read_only on the
	// server while this region does not lead. PostgreSQL then refuses writes, nextval
	// and temporary tables there like a hot standby, and drivers that look for a
	// read-write session skip the region. If false, the fence refuses writes, with a
	// hint that names the leader, and a session that commits after calling nextval is
	// terminated.
	DefaultReadOnly *bool `yaml:"default_read_only,omitempty"`
	// AdvanceTransactionIDs is whether the sidecar uses up transaction ids to keep the
	// server's counter at the leaders', and lets the region lead only when it is there.
	// If false, pg_current_xact_id() may go back when this region takes over.
	AdvanceTransactionIDs *bool `yaml:"advance_transaction_ids,omitempty"`
	// ScratchDatabases is a list of the names of databases that may hold tables although
	// they are not replicated, such as the shadow database of a migration tool. `*` stands
	// for any text. With `[]` no name is that of a scratch database.
	ScratchDatabases []string `yaml:"scratch_databases,omitempty"`
	// IntendedDifferences is a list of what may [differ between this server and the others](../guides/maintenance.md#keep-the-servers-alike)
	// without a note in HEALTH: names of PostgreSQL's settings, pg_hba.conf, pg_ident.conf,
	// superuser_password, superuser_settings, postgres_privileges, postgres_objects, information_schema and collations.
	IntendedDifferences []string `yaml:"intended_differences,omitempty"`
}

// Scratch returns ScratchDatabases or their default, which matches no name that a person would give a database.
func (p Postgres) Scratch() []string {
	if p.ScratchDatabases == nil {
		return []string{"prisma_migrate_shadow_db_*"}
	}
	return p.ScratchDatabases
}

// DevelopmentScratch returns patterns for a server without real data. They also match the test databases of Django and Rails.
func DevelopmentScratch() []string {
	return append(Postgres{}.Scratch(), "*_shadow", "test_*", "*_test")
}

// Listen is the set of addresses, as host:port, at which the sidecar serves.
type Listen struct {
	// Peer is the address for the other regions' sidecars: consensus and seeding.
	Peer string `yaml:"peer"`
	// Admin is the address for paxosctl, load balancers and Prometheus.
	Admin string `yaml:"admin"`
	// Probes is an address for /healthz, /readyz, /gateway, /leader and /metrics without TLS, for
	// load balancers and Prometheus if listen.admin requires certificates. Empty: none.
	Probes string `yaml:"probes,omitempty"`
	// Postgres is an address for applications, with PostgreSQL's protocol: its sessions
	// reach the database of the region that leads. Roles need a [password or a
	// certificate](../guides/security.md#the-ports-for-applications). Empty: none.
	Postgres string `yaml:"postgres,omitempty"`
	// PostgresRead is the same for reading: its sessions reach this region's database.
	// Empty: none.
	PostgresRead string `yaml:"postgres_read,omitempty"`
	// NATS is the address for clients of the embedded change feed.
	NATS string `yaml:"nats"`
	// NATSCluster is the address for the other regions' embedded NATS servers.
	NATSCluster string `yaml:"nats_cluster"`
}

// Gateway is what bounds the sessions of applications at listen.postgres and
// listen.postgres_read together. For a role, use ALTER ROLE … CONNECTION LIMIT, which counts
// the sessions with one server.
type Gateway struct {
	// SessionsMax is the largest number of sessions.
	SessionsMax int `yaml:"sessions_max"`
	// SessionsPerAddressMax is the largest number of sessions from one address, such as
	// that of an application server.
	SessionsPerAddressMax int `yaml:"sessions_per_address_max"`
	// ProxyProtocolFrom is the addresses and networks of [load balancers](../guides/connecting.md#haproxy)
	// that begin each connection with a PROXY header, which has the client's address. Connections from
	// these must have a header, and others must not.
	ProxyProtocolFrom []string `yaml:"proxy_protocol_from,omitempty"`
	// ReuseSessions is how long after its log-in a session with this region's server is
	// given to further clients, one after the other, for applications that connect for each
	// request. 0: every client gets a new one.
	ReuseSessions time.Duration `yaml:"reuse_sessions"`
	// KeepSessions is what becomes of a session at listen.postgres [when the leader
	// fails](sessions.md#when-the-leader-fails), unless its role, its database or the session
	// sets quorate.keep_session. With safe it goes on with the next leader, unless it has lost a
	// transaction. With always or true it goes on then too, after the error 40001. With off or false it
	// ends.
	KeepSessions Keep `yaml:"keep_sessions,omitempty"`
	// FailoverError is the kind of error that ends a session which has [lost its transaction with the
	// leader](sessions.md#when-the-leader-fails). The only value is connection: an error of class 08,
	// which programs take for a crash of the server.
	FailoverError FailoverError `yaml:"failover_error,omitempty"`
}

// TLS is the set of PEM files with which this region, the other regions and operators
// authenticate each other. They are read again every 10 s. Without them a sidecar starts
// only if insecure is set.
type TLS struct {
	// CA is the file with the certificates of the CAs that issue for this cluster.
	CA string `yaml:"ca"`
	// Cert is the file with this region's certificate, which must be valid for servers
	// and clients and have the URI quorate://CLUSTER/REGION among its subject
	// alternative names.
	Cert string `yaml:"cert"`
	// Key is the file with the private key of cert.
	Key string `yaml:"key"`
	// AllowPlain is whether connections without TLS are accepted too, and made to
	// regions that do not support it. Use it only while a running cluster moves to TLS
	// region by region: until then the ports are as open as without certificates.
	AllowPlain bool `yaml:"allow_plain"`
	// Insecure is whether the sidecar runs without certificates. Anyone who can reach its
	// ports can then read and change everything. It goes without the other settings of this section.
	Insecure bool `yaml:"insecure"`
}

// Enabled reports whether the ports require certificates.
func (t TLS) Enabled() bool { return t != TLS{Insecure: t.Insecure} }

// Region is one region of the cluster.
type Region struct {
	// Name is the region's name, unique in the cluster.
	Name string `yaml:"name"`
	// Kind is the region's kind: voter has log, vote and database; witness has log and
	// vote, but no PostgreSQL; learner has log and database, but no vote, and never
	// leads; [gateway](../guides/members.md#add-a-gateway) has only the log, and serves applications.
	Kind string `yaml:"kind,omitempty"`
	// Peer is the host:port of its sidecar's listen.peer, as reached from this region.
	Peer string `yaml:"peer"`
	// NATSRoute is the host:port of its listen.nats_cluster, as reached from this
	// region. Needed only with the embedded feed. A witness
	// without one holds no copy of the feed, which then [survives fewer losses](../guides/subscribers.md#what-it-survives).
	NATSRoute string `yaml:"nats_route,omitempty"`
}

// Consensus is the timing and the limits of the Paxos groups. It should be the same in
// all regions, and can be [changed while they run](../guides/maintenance.md#change-the-lease).
type Consensus struct {
	// HeartbeatInterval is the interval between a leader's messages to its followers.
	HeartbeatInterval time.Duration `yaml:"heartbeat_interval"`
	// ElectionTimeoutMin is the shortest silence of the leader after which a follower
	// starts an election, if round trips are short: see election_round_trips. No
	// follower does while a lease is valid.
	ElectionTimeoutMin time.Duration `yaml:"election_timeout_min"`
	// ElectionRoundTrips is the same limit for longer distances: the silence must last
	// at least this many measured round trips to the quorum, plus a heartbeat_interval.
	// Each follower draws a random time between that limit and twice as long.
	ElectionRoundTrips int `yaml:"election_round_trips"`
	// LeaseDuration is how long voters promise not to elect another leader.
	LeaseDuration time.Duration `yaml:"lease_duration"`
	// ClockDriftPPMMax is the largest difference between the rates of two regions'
	// clocks, in parts per million.
	ClockDriftPPMMax int64 `yaml:"clock_drift_ppm_max"`
	// WindowSlotsMax is the largest number of slots that are proposed and not yet
	// chosen.
	WindowSlotsMax int `yaml:"window_slots_max"`
	// WindowBytesMax is the largest payload of these slots.
	WindowBytesMax ByteSize `yaml:"window_bytes_max"`
	// Phase1Quorum is the number of voters that must promise before a region leads; 0:
	// a majority. Together with phase2_quorum it must exceed the number of voters.
	Phase1Quorum int `yaml:"phase1_quorum"`
	// Phase2Quorum is the number of voters that must have a commit on disk before it is
	// acknowledged; 0: a majority. Fewer means less delay, but also that fewer regions
	// can be lost: see durability_regions.
	Phase2Quorum int `yaml:"phase2_quorum"`
}

// Log is the durable log of the Paxos groups.
type Log struct {
	// Dir is the absolute path of the log directory; by default the directory log in
	// data_dir. A separate disk makes its flushes faster.
	Dir string `yaml:"dir"`
	// Dirs is a list of absolute paths of directories on different disks, instead of
	// dir. Each disk flushes separately, and losing one stops only the groups on it.
	// New groups go to the directory with the fewest groups. You can add a directory, and
	// remove one that holds no group.
	Dirs []string `yaml:"dirs,omitempty"`
	// SegmentBytes is the size of each log file.
	SegmentBytes ByteSize `yaml:"segment_bytes"`
	// KeepBytes is the size up to which the log is kept even if no region needs it.
	// Above that it is truncated as soon as every region's database has the entries on
	// disk.
	KeepBytes ByteSize `yaml:"keep_bytes"`
	// MaxBytes is the size above which the log is truncated even if regions that are
	// behind or down still need it; they are then re-seeded. On a disk that has no room
	// for it, a lower size applies. This region's own database, an image and an open
	// transaction [can keep more](../troubleshooting.md#the-log-cannot-be-truncated), until the disk is nearly full.
	MaxBytes ByteSize `yaml:"max_bytes"`
	// SpareTransactions is whether a transaction may stay open although the log that is
	// kept for it fills the disk. If false, the sidecar ends its session as a last resort.
	SpareTransactions bool `yaml:"spare_transactions,omitempty"`
}

// Directories returns the paths of the log's directories.
func (l Log) Directories() []string {
	if len(l.Dirs) > 0 {
		return l.Dirs
	}
	return []string{l.Dir}
}

// Where names the directories with their setting.
func (l Log) Where() string {
	if len(l.Dirs) > 0 {
		return "log.dirs " + strings.Join(l.Dirs, ", ")
	}
	return "log.dir " + l.Dir
}

// Capture is how the local server's changes are read.
type Capture struct {
	// FragmentBytesMax is the largest body of one log entry; a larger transaction is
	// split into several, and is sent while it runs, in pieces of a quarter of this size.
	FragmentBytesMax ByteSize `yaml:"fragment_bytes_max"`
	// Streaming is whether a large transaction is sent while it runs. With false, the server decodes it after its commit,
	// and all other commits wait meanwhile. The setting of the region that leads decides.
	Streaming bool `yaml:"streaming"`
	// Brake is whether the writer of a [large transaction](../guides/migrations.md#change-many-rows) is slowed to
	// the pace of the regions, so that other commits do not wait behind it. With auto or always,
	// which mean the same, it is. With off, no writer is slowed.
	Brake string `yaml:"brake"`
}

// The values of Capture.Brake.
const (
	BrakeAuto   = "auto"
	BrakeAlways = "always"
	BrakeOff    = "off"
)

// Replay is how other regions' transactions are applied here.
type Replay struct {
	// BatchBytesMax is the largest total size of the entries applied in one PostgreSQL
	// transaction.
	BatchBytesMax ByteSize `yaml:"batch_bytes_max"`
	// LockTimeout is how long replay waits for a lock before it retries.
	LockTimeout time.Duration `yaml:"lock_timeout"`
	// MaxReaderDelay is how long local readers may block replay before their sessions
	// are terminated. During a promotion they are terminated at once.
	MaxReaderDelay time.Duration `yaml:"max_reader_delay"`
	// MaxLag is how far a majority of the databases may be behind before the leader
	// delays commits, by up to a second each.
	MaxLag time.Duration `yaml:"max_lag"`
	// IndexMemoryMax is the most memory that an index build gets after it has failed with the
	// server's maintenance_work_mem, as large IVFFlat indexes do. It applies to replay and to
	// seeding. Such builds run one at a time.
	IndexMemoryMax ByteSize `yaml:"index_memory_max"`
	// Heal is whether a region whose database refuses an entry loads an image of a
	// region that has applied it, and continues after the entry. Regions do so one at a
	// time. If false, replay stays stopped until an operator resolves it with paxosctl
	// replay.
	Heal bool `yaml:"heal"`
}

// Snapshot is the seeding of a region.
type Snapshot struct {
	// Parallel is the number of tables copied at the same time.
	Parallel int `yaml:"parallel"`
	// SpareTransactions is whether open transactions may keep the leader from sending rows or a copy to
	// another region for as long as they like. If false, the sidecar ends their sessions after 30 s, if no
	// other region could take over without that.
	SpareTransactions bool `yaml:"spare_transactions,omitempty"`
}

// Rewind is the repair, row by row, of a database that holds transactions which
// committed only there before another region led. A region that cannot be repaired
// within these limits is re-seeded.
type Rewind struct {
	// RowsMax is the largest number of rows that a repair restores, which are held in
	// memory. 0: the region is always re-seeded.
	RowsMax int `yaml:"rows_max"`
	// BytesMax is the largest total size of the transactions to undo, which are held in
	// memory, and of the file that records them.
	BytesMax ByteSize `yaml:"bytes_max"`
	// FilesMax is the number of files with discarded transactions kept in
	// data_dir/discarded. The oldest are deleted first.
	FilesMax int `yaml:"files_max"`
}

// Verify is the comparison of the regions that the sidecars run by themselves.
type Verify struct {
	// Every is the interval between the beginnings of two passes over all rows. A pass that needs
	// more time at its share of a processor takes longer. 0s: the sidecars compare neither rows
	// nor definitions. The value of the region that leads counts, so set the same in every region.
	Every time.Duration `yaml:"every"`
}

// Tracing is the export of trace spans.
type Tracing struct {
	// OTLP is the OTLP/gRPC endpoint, http://host:port or https://host:port;
	// empty turns tracing off, unless OpenTelemetry's [environment variables](status.md#traces) name one.
	OTLP string `yaml:"otlp"`
	// SampleRatio is the share of transactions that are traced although their client
	// started no trace, above 0 and up to 1. Set the same in all regions, or traces are
	// incomplete.
	SampleRatio float64 `yaml:"sample_ratio"`
}

// Feed is the change feed to NATS JetStream.
type Feed struct {
	// Enabled is whether the feed runs.
	Enabled bool `yaml:"enabled"`
	// ExternalURL is the URL of a NATS server to publish to; empty: the sidecar runs
	// its own.
	ExternalURL string `yaml:"external_url"`
	// MaxAge is how long the stream keeps a change.
	MaxAge time.Duration `yaml:"max_age"`
	// MaxBytes is the largest size of the stream. One message takes half of it at most.
	MaxBytes ByteSize `yaml:"max_bytes"`
}

// Backup is where and how often [backups](../guides/backups.md) are stored. Must be the same in every
// region.
type Backup struct {
	// Store is a directory that all regions have mounted, or
	// [`s3://BUCKET/PREFIX`](../guides/backups.md#s3). Empty: no backups.
	Store string `yaml:"store"`
	// Recipients is a list of public keys of age. The private key of any of them decrypts
	// the backups.
	Recipients []string `yaml:"recipients,omitempty"`
	// Plain is whether backups are stored without encryption, instead of for recipients.
	// They hold all rows, and password verifiers.
	Plain bool `yaml:"plain"`
	// IdentityFile is a file with the private key of one of the recipients. Only a region
	// that reads the store needs it.
	IdentityFile string `yaml:"identity_file"`
	// ImageEvery is the interval between images. A restore replays up to this much log.
	ImageEvery time.Duration `yaml:"image_every"`
	// LogEvery is the interval at which new commits are stored. About this much is lost if
	// all regions are.
	LogEvery time.Duration `yaml:"log_every"`
	// Keep is how far back any moment stays restorable. 0s: the regions delete nothing.
	Keep time.Duration `yaml:"keep"`
}

// TransactionLog is the view quorate.log.
type TransactionLog struct {
	// MaxAge is how long a transaction stays readable there.
	MaxAge time.Duration `yaml:"max_age"`
	// MaxBytes is its largest size in the database.
	MaxBytes ByteSize `yaml:"max_bytes"`
}

// Logging is the sidecar's own log on stderr.
type Logging struct {
	// Level is the lowest level that is logged: debug, info, warn or error.
	Level string `yaml:"level"`
	// Format is the format of each line: json or text.
	Format string `yaml:"format"`
}

// Default returns the configuration with all defaults. Settings without a default are
// empty. Log.Dir is also empty, because it depends on DataDir and Log.Dirs.
func Default() Config {
	return Config{
		ReplicateRoles:    true,
		EnforcePgHBA:      true,
		PeerCompression:   CompressionAuto,
		DurabilityRegions: -1,
		StallTimeout:      15 * time.Second,
		Postgres:          Postgres{ApplicationName: "quorate"},
		Listen: Listen{
			Peer:        "0.0.0.0:7460",
			Admin:       "127.0.0.1:7461",
			NATS:        "127.0.0.1:7462",
			NATSCluster: "0.0.0.0:7463",
		},
		Gateway: Gateway{SessionsMax: 20_000, SessionsPerAddressMax: 20_000},
		Consensus: Consensus{
			HeartbeatInterval:  100 * time.Millisecond,
			ElectionTimeoutMin: 150 * time.Millisecond,
			ElectionRoundTrips: 4,
			LeaseDuration:      1500 * time.Millisecond,
			ClockDriftPPMMax:   1000,
			WindowSlotsMax:     8192,
			WindowBytesMax:     16 << 20,
		},
		Log:            Log{SegmentBytes: 64 << 20, KeepBytes: 256 << 20, MaxBytes: 4 << 30},
		Capture:        Capture{FragmentBytesMax: 1 << 20, Streaming: true, Brake: BrakeAuto},
		Replay:         Replay{BatchBytesMax: 4 << 20, LockTimeout: time.Second, MaxReaderDelay: 30 * time.Second, MaxLag: 10 * time.Second, IndexMemoryMax: 2 << 30, Heal: true},
		Snapshot:       Snapshot{Parallel: 4},
		Rewind:         Rewind{RowsMax: 200_000, BytesMax: 64 << 20, FilesMax: 32},
		Verify:         Verify{Every: 24 * time.Hour},
		Tracing:        Tracing{SampleRatio: 1},
		Feed:           Feed{MaxAge: 24 * time.Hour, MaxBytes: 1 << 30},
		Backup:         Backup{ImageEvery: 24 * time.Hour, LogEvery: 10 * time.Second, Keep: 14 * 24 * time.Hour},
		TransactionLog: TransactionLog{MaxAge: 7 * 24 * time.Hour, MaxBytes: 256 << 20},
		Logging:        Logging{Level: "info", Format: "json"},
	}
}

// fill sets what follows from other settings.
func (c *Config) fill() {
	if len(c.Log.Dirs) == 0 {
		c.Log.Dirs = nil
	}
	if c.Log.Dir == "" && c.Log.Dirs == nil && c.DataDir != "" {
		c.Log.Dir = filepath.Join(c.DataDir, "log")
	}
	for i := range c.Regions {
		if c.Regions[i].Kind == "" {
			c.Regions[i].Kind = KindVoter
		}
	}
}

// The kinds of regions.
const (
	KindVoter   = "voter"
	KindWitness = "witness"
	KindLearner = "learner"
	KindGateway = "gateway"
)

// Votes reports whether a region of this kind counts towards a majority.
func Votes(kind string) bool { return kind == KindVoter || kind == KindWitness }

// Values of peer_compression.
const (
	CompressionAuto = "auto"
	CompressionOn   = "on"
	CompressionOff  = "off"
)

// Votes reports whether the region has a vote.
func (r Region) Votes() bool { return r.Kind != KindLearner && r.Kind != KindGateway }

// HasDatabase reports whether the region has a PostgreSQL server.
func (r Region) HasDatabase() bool { return r.Kind != KindWitness && r.Kind != KindGateway }

// IsGateway reports whether the region has neither a vote nor a database.
func (r Region) IsGateway() bool { return r.Kind == KindGateway }

// voters counts the regions that vote, and those of them that have a database.
func (c Config) voters() (voters, databases int) {
	for _, r := range c.Regions {
		if r.Votes() {
			voters++
			if r.HasDatabase() {
				databases++
			}
		}
	}
	return voters, databases
}

// Quorums returns the quorum sizes, with 0 replaced by a majority.
func (c Config) Quorums() (phase1, phase2 int) {
	voters, _ := c.voters()
	phase1, phase2 = c.Consensus.Phase1Quorum, c.Consensus.Phase2Quorum
	if phase1 == 0 {
		phase1 = voters/2 + 1
	}
	if phase2 == 0 {
		phase2 = voters/2 + 1
	}
	return phase1, phase2
}

// Durability returns how many regions can be lost for good without losing an
// acknowledged commit: one region that has it must remain, and enough voters to find
// it. databases is the number of voters that have one; where logs are truncated, only
// they hold the data.
func Durability(voters, databases, phase1, phase2 int) int {
	return max(0, min(phase2-1, voters-phase1, databases-1))
}

// Own returns this region's entry of Regions.
func (c Config) Own() Region {
	for _, r := range c.Regions {
		if r.Name == c.Region {
			return r
		}
	}
	return Region{}
}
