package health

import "slices"

// The kinds of problem. HEALTH lists problems in this order, so a new kind goes among those of its severity.
// It also needs a row in the runbook, which names its code and links to its section.
// A released code never changes, and is never given another meaning.
var (
	RegionsDiffer  = define("regions_differ", Alarm, "#regions-differ")
	SecondCluster  = define("second_cluster", Alarm, "#there-are-two-clusters")
	NoFollowerLeft = define("no_follower_left", Alarm, "#no-follower-can-be-seeded")

	Unreachable       = define("unreachable", Fault, "#a-region-does-not-answer")
	NotJoined         = define("not_joined", Fault, "#a-region-has-not-joined")
	LogDamaged        = define("log_damaged", Fault, "#the-log-is-damaged")
	Recovery          = define("recovery", Fault, "#the-state-of-the-cluster")
	LeaseDiffers      = define("lease_differs", Fault, inTable) // like Unclassified, a released code that no sidecar reports now
	OutOfService      = define("out_of_service", Fault, "#postgresql-is-down")
	ServerDiskFull    = define("server_disk_full", Fault, "#postgresql-is-down")
	SetUpBlocked      = define("setup_blocked", Fault, "#the-sidecar-waits")
	UpgradeBlocked    = define("upgrade_blocked", Fault, "#the-sidecar-waits")
	ReplayStopped     = define("replay_stopped", Fault, "#replay-stopped")
	NoSoundDatabase   = define("no_sound_database", Fault, "#no-database-is-sound")
	AwaitsCopies      = define("awaits_copies", Fault, "#no-database-is-sound")
	Divergent         = define("divergent", Fault, "#repairing-or-seeding")
	SeedingFailed     = define("seeding_failed", Fault, "#seeding-fails")
	Unseedable        = define("unseedable", Fault, "#no-follower-can-be-seeded")
	ServerTooOld      = define("server_too_old", Fault, "#seeding-fails")
	ShardStopped      = define("shard_stopped", Fault, "#replay-stopped")
	ShardNeverLed     = define("shard_no_leader", Fault, "#no-leader")
	LogDiskFull       = define("log_disk_full", Fault, "#the-disk-is-full")
	DataDirUnwritable = define("data_dir_unwritable", Fault, "#data_dir-is-full")
	Stalled           = define("stalled", Fault, "#a-region-is-stalled")
	NoLeader          = define("no_leader", Fault, "#no-leader")

	Starting               = defineRoutine("starting")
	Stale                  = define("stale_membership", Note, "#the-members-do-not-match")
	Machine                = define("machine_mismatch", Note, "#the-members-do-not-match")
	NoSuccessor            = define("no_successor", Note, "#no-other-region-could-lead")
	ServerAtRisk           = define("server_at_risk", Note, "#the-server-is-not-fit")
	HBANotEnforced         = define("pg_hba_not_enforced", Note, "#pg_hbaconf-is-not-enforced")
	CommitsBlocked         = define("commits_blocked", Note, "#the-sidecar-waits")
	Waiting                = define("waiting", Note, "#the-sidecar-waits")
	CopyBlocked            = define("copy_blocked", Note, "#repairing-or-seeding")
	DataDirFull            = define("data_dir_full", Note, "#data_dir-is-full")
	StaleIndexes           = define("stale_indexes", Note, "#the-servers-differ")
	Promoting              = define("promoting", Note, "#the-new-leader-catches-up")
	LostFeatures           = define("probe_failed", Note, "#a-probe-fails")
	Programs               = define("programs_missing", Note, "#seeding-fails")
	Schema                 = define("schema_not_copyable", Note, "#no-follower-can-be-seeded")
	Drained                = define("drained", Note, "#a-region-is-drained")
	TransactionIDs         = define("transaction_ids_behind", Note, "#transaction-ids-are-behind")
	Seeding                = define("seeding", Note, "#repairing-or-seeding")
	RequestedSeedingFailed = define("requested_seeding_failed", Note, "#seeding-fails")
	Feed                   = define("feed", Note, "#the-change-feed-is-behind")
	FeedNotCopied          = define("feed_not_copied", Note, "#the-change-feed-is-behind")
	Backup                 = define("backup", Note, "#the-backups-are-behind")
	ReplicationSlots       = define("replication_slot", Note, "#a-replication-slot-is-at-risk-or-lost")
	TruncationBlocked      = define("truncation_blocked", Note, "#the-log-cannot-be-truncated")
	RemoteApply            = define("remote_apply", Note, "#remote_apply-waits")
	Network                = define("network", Note, "#a-link-is-bad")
	ReplayHeld             = defineRoutine("replay_waits_for_image")
	ReplayBlocked          = define("replay_blocked", Note, "#replay-is-behind")
	ReplayLag              = define("replay_behind", Note, "#replay-is-behind")
	Throttled              = define("commits_delayed", Note, "#replay-is-behind")
	WriterSlowed           = defineRoutine("writer_slowed")
	Adopted                = defineRoutine("database_adopted")
	Certificate            = define("certificate", Note, "#a-certificate-expires")
	AsyncCommits           = define("commits_do_not_wait", Note, "#commits-do-not-wait")
	OtherDatabases         = define("other_databases", Note, "#a-local-database-holds-tables")
	LogLevel               = define("upgrade_incomplete", Note, "#an-upgrade-is-incomplete")
	StrayRoles             = define("roles_changed_locally", Note, "#roles-differ")
	RolesNotApplied        = define("roles_not_applied", Note, "#roles-differ")
	RegionsMayDiffer       = define("regions_may_differ", Note, "#regions-differ")
	ServersDiffer          = define("servers_differ", Note, "#the-servers-differ")
	FollowersBehind        = define("followers_behind", Note, "#a-failover-would-be-slow")
	Membership             = define("membership_pending", Note, "#the-members-do-not-match")
	Unclassified           = define("unclassified", Note, inTable)
)

// inTable is the section of a kind that needs no action, or that this release does not report.
const inTable = "#in-paxosctl-status"

// Kind classifies a problem. Its value is the code that operators and other regions get. A region of a
// newer version may send one that is not defined here.
type Kind string

// Severity says what a kind of problem means for the region.
type Severity string

const (
	Alarm Severity = "alarm" // the cluster is in danger, although this region works and must go on getting clients
	Fault Severity = "fault" // the region does not work
	Note  Severity = "note"  // the region works, and an operator should look if the kind needs action
)

type definition struct {
	rank     int
	severity Severity
	section  Section
	routine  bool // it is part of ordinary work, and ends by itself
}

var (
	kinds       []Kind
	definitions = map[Kind]definition{}
)

// define runs in the order of the declarations above, which is how Go initializes variables.
func define(kind Kind, severity Severity, section Section) Kind {
	definitions[kind] = definition{rank: len(kinds), severity: severity, section: section}
	kinds = append(kinds, kind)
	return kind
}

// defineRoutine defines a note that needs no action.
func defineRoutine(kind Kind) Kind {
	d := define(kind, Note, inTable).definition()
	d.routine = true
	definitions[kind] = d
	return kind
}

// All lists the kinds in the order of HEALTH.
func All() Kinds { return slices.Clone(kinds) }

func (k Kind) definition() definition {
	if d, ok := definitions[k]; ok {
		return d
	}
	return definition{rank: len(kinds), severity: Note, section: inTable}
}

// Severity returns the severity of a kind.
func (k Kind) Severity() Severity { return k.definition().severity }

// NeedsAction reports whether an operator has to do something about a problem of this kind. An unknown kind needs action.
func (k Kind) NeedsAction() bool { return !k.definition().routine }

// Kinds are the kinds of a region's problems, each once, in the order of HEALTH.
type Kinds []Kind

// Has reports whether a problem is of this kind.
func (ks Kinds) Has(kind Kind) bool { return slices.Contains(ks, kind) }

// Codes returns the kinds as they are sent and stored. The result is never nil.
func (ks Kinds) Codes() []string {
	codes := make([]string, len(ks))
	for i, k := range ks {
		codes[i] = string(k)
	}
	return codes
}
