// Package purpose lists what the sidecar opens sessions with its server for, and the rights that each needs.
// Only this package can make a Purpose, so no session lacks a decision about its rights.
//
// The streams of package capture have the rights of the role that logs in. The sessions that read or load an image are superusers.
package purpose

// Purpose is the reason for a session.
type Purpose struct {
	name         string
	superuserFor string // what PostgreSQL asks for a superuser for; empty: nothing
}

// String returns the end of the session's application_name.
func (p Purpose) String() string { return p.name }

// NeedsSuperuser reports whether the session takes on the role postgres.superuser.
func (p Purpose) NeedsSuperuser() bool { return p.superuserFor != "" }

func ordinary(name string) Purpose { return Purpose{name: name} }

func superuser(name, reason string) Purpose { return Purpose{name: name, superuserFor: reason} }

// These sessions have the rights of the role that logs in.
var (
	Proof          = ordinary("proof")           // its COMMIT must wait
	Undo           = ordinary("undo")            // reads commits from the replication slot
	Export         = ordinary("export")          // writes a message
	Decoding       = ordinary("decoding")        // writes a message
	Notifications  = ordinary("notifications")   // listens for other regions
	TransactionIDs = ordinary("transaction ids") // uses them up
	Knock          = ordinary("knock")           // only logs in
	Stream         = ordinary("stream")          // is the walsender of a further database
)

// These sessions are a superuser's.
var (
	Control            = superuser("control", "open and close the fence, end superusers' sessions, ALTER SYSTEM, move sequences")
	Confirmation       = superuser("confirmation", "see when a client's session began")
	Watchdog           = superuser("watchdog", "close the fence, read all settings")
	Sequences          = superuser("sequences", "read the WAL's files and all sequences, reset these, end superusers' sessions")
	Upkeep             = superuser("upkeep", "what control and vetting need, for short steps in one database")
	Position           = superuser("position", "see all transactions, and advance a replication origin")
	LargeTransactions  = superuser("large transactions", "read the WAL's files, end the walsender, give all tables their brake")
	Globals            = superuser("globals", "read password verifiers")
	Vetting            = superuser("vetting", "read the files of the WAL, write that of a snapshot, end superusers' sessions")
	VettingSnapshot    = superuser("vetting snapshot", "read password verifiers")
	Probes             = superuser("probes", "read and write the server's files and catalogs, to try what PostgreSQL does not promise")
	Storage            = superuser("storage", "write temporary files in all tablespaces, and keep them out of the server's log")
	Logins             = superuser("logins", "read password verifiers")
	SetUp              = superuser("set-up", "create event triggers and a publication for all tables")
	Upgrade            = superuser("upgrade", "end superusers' sessions")
	Seeding            = superuser("seeding", "create event triggers and a publication for all tables")
	Databases          = superuser("databases", "create, rename and drop databases of any owner, install Quorate there, send their images through the log")
	Level              = superuser("level", "send a command through the log")
	Verify             = superuser("verify", "lock and read all tables")
	ExportWatch        = superuser("export watch", "see all transactions, end superusers' sessions")
	WaitWatch          = superuser("wait watch", "see which sessions run COMMIT")
	Transfer           = superuser("transfer", "see all transactions")
	Analyze            = superuser("analyze", "analyze all tables, and send their names through the log")
	IndexBuild         = superuser("index build", "build and drop indexes of all tables")
	IndexAnnouncements = superuser("index announcements", "see all index builds, and send their definitions through the log")
	Maintenance        = superuser("maintenance", "close, rename and drop databases of any owner, read the server's files and the superuser's verifier")
	Collations         = superuser("collations", "connect while the database admits only superusers")
	Tidying            = superuser("tidying", "drop databases of any owner")
	Deadlocks          = superuser("deadlocks", "end superusers' sessions")
	Guard              = superuser("guard", "create event triggers in other databases")
	TransactionIDWatch = superuser("transaction id watch", "keep its statement, which sleeps, out of the log of slow statements")
	Parents            = superuser("parents", "release the sessions that miss the parent of a foreign key")
	EarlyCommits       = superuser("early commits", "permit early commits, end superusers' sessions")
	ReplicationSlots   = superuser("replication slots", "read all publications and privileges, create a schema whose name begins with pg_")
	Recovery           = superuser("recovery", "read the progress of a replication origin")
	Doctor             = superuser("doctor", "read all settings and the state of all sessions")
	Console            = superuser("console", "read where the data directory is")
	Replay             = superuser("replay", "write the rows and objects of all users, under a replication origin")
)
