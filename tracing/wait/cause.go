package wait

// Stage is a step on the way of a commit. Its text is the name of its span.
type Stage string

// The stages of a commit that its own region confirms, in their order.
const (
	InServer  Stage = "server"  // until the sidecar receives the transaction's beginning
	Capturing Stage = "capture" // until it has all of the transaction
	Proposing Stage = "propose" // until the entry is sent to the other regions
	Choosing  Stage = "chosen"  // until the entry is known to be effective
	Releasing Stage = "release" // until PostgreSQL is told
)

// The stages that a commit has only if something is known of them.
const (
	Requesting Stage = "request"      // before all others: until PostgreSQL writes the commit record
	Applying   Stage = "remote_apply" // after the confirmation: until remote_apply_regions show the commit
	Answering  Stage = "answer"       // after all others: until the gateway passes the answer on
)

// The stages of a commit whose leader was lost, and whose client a gateway has answered.
const (
	Electing Stage = "election" // until another region leads, and the log shows that the commit is effective
	Resuming Stage = "resume"   // until the client's session has moved to that region
)

// Cause is what a commit waited for.
type Cause uint8

// The causes. The table below describes them.
const (
	Unexplained Cause = iota
	Server
	Flush
	Decoder
	Reconnection
	Sidecar
	OwnSize
	EarlierCommit
	Quorum
	Network
	Disk
	Sequences
	WALSearch
	Throttle
	Suspension
	Election
	Stall
	Gateway
	Triggers
	Request
	RemoteApply
	causes
)

var causeTexts = [causes]struct{ name, description string }{
	Server:        {"server", "PostgreSQL flushed or decoded its WAL"},
	Flush:         {"server_flush", "PostgreSQL flushed its WAL to its own disk"},
	Decoder:       {"decoder", "PostgreSQL's logical decoding was behind"},
	Reconnection:  {"reconnection", "the sidecar had no stream from PostgreSQL"},
	Sidecar:       {"sidecar", "the sidecar was busy, or waited for the stream of another database"},
	OwnSize:       {"own_size", "PostgreSQL sent this transaction's changes to the sidecar"},
	EarlierCommit: {"earlier_commit", "an earlier commit had to be confirmed first"},
	Quorum:        {"quorum", "a quorum of the regions did not have it on disk yet"},
	Network:       {"network", "it was on its way to a region, or the answer on its way back"},
	Disk:          {"disk", "a region flushed its log to its disk"},
	Sequences:     {"sequences", "sequences were read, or their marks were sent to a quorum"},
	WALSearch:     {"wal_search", "the WAL was searched for changes of roles, and for sequences of further databases"},
	Throttle:      {"throttle", "commits were delayed because replay is behind in other regions"},
	Suspension:    {"suspension", "the region confirmed nothing while it checked or repaired its database, or moved a shard"},
	Election:      {"election", "a leader was elected"},
	Stall:         {"stall", "the leader's sidecar did not run"},
	Gateway:       {"gateway", "the gateway did not run or held the session, or its network to the leader was slow"},
	Triggers:      {"deferred_triggers", "PostgreSQL ran what precedes the commit record, such as deferred triggers and constraints"},
	Request:       {"request", "COMMIT travelled from the gateway to PostgreSQL, or ran deferred triggers and constraints"},
	RemoteApply:   {"remote_apply", "a region of remote_apply_regions had not applied it yet"},
}

// String returns the name that spans and paxosctl give the cause; it is empty for Unexplained.
func (c Cause) String() string { return causeTexts[c].name }

// Description says in a clause what happened while the commit waited.
func (c Cause) Description() string { return causeTexts[c].description }
