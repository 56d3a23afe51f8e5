package entry

import (
	"time"

	"github.com/jackc/pglogrepl"
)

// LSN is a position in a PostgreSQL server's WAL. Positions of commits are end
// LSNs everywhere: the end of the commit record, which is what a COMMIT waits for.
type LSN = pglogrepl.LSN

// Type says what a payload is. The numbers are on disk and on the wire.
type Type uint8

// The types of payloads.
const (
	TypeTransaction Type = 1 // a whole transaction
	TypeFragment    Type = 2 // a part of a large transaction's body, which has committed in its own region
	TypeCommit      Type = 3 // the end of a transaction whose body went before in fragments
	TypeMarks       Type = 4 // sequence marks
	TypePlacement   Type = 5 // where the commits of a shard are ordered; from log level 3 on

	TypeReplicationSlot Type = 6 // a change of the cluster's replication slots; from log level 7 on

	// From log level 12 on:
	TypePiece   Type = 7 // a part of the body of a transaction that is still running, and may never commit
	TypeGivenUp Type = 8 // no fragment will refer to the pieces of an attempt
)

// IsCommit reports whether a payload of the type is the commit of a transaction.
func (t Type) IsCommit() bool { return t == TypeTransaction || t == TypeCommit }

// IsRunning reports whether payloads of the type are about a transaction that has not committed. They change
// nothing, and matter only to those who keep the log or work ahead. A fragment may refer to a piece later.
func (t Type) IsRunning() bool { return t == TypePiece || t == TypeGivenUp }

// IsRecord reports whether payloads of the type are records of the sidecars. A record is no transaction and
// changes no database, and only the package that wrote its Body reads it.
func (t Type) IsRecord() bool { return t == TypeReplicationSlot }

// TypeOf returns the type of an encoded payload without decoding it; 0 if it is none.
func TypeOf(payload []byte) Type {
	if len(payload) < headerBytes || payload[0]&^versionFlags < version || payload[0]&^versionFlags > versionWithReference {
		return 0
	}
	return Type(payload[1])
}

// Trace is a W3C trace context; the zero Trace is none.
type Trace struct {
	TraceID [16]byte
	SpanID  [8]byte
	Flags   byte
}

// Header identifies a transaction of one incarnation. Checksum is the CRC-32C of the
// body or, for a transaction in fragments, of all bodies in order. With it a commit
// that arrives again is recognised by content: see Same. The header of a fragment has
// the Xid, and Checksum and BodyBytes of that fragment's own body.
type Header struct {
	Xid        uint64 // extended by epoch
	EndLSN     LSN
	CommitTime time.Time // microseconds, UTC
	Trace      Trace
	Tag        Tag      // of the session that wrote it; from log level 10 on
	Database   Database // from log level 12 on; payloads of all types have it
	HasOrigin  bool     // its session had a replication origin; from log level 14 on
	Checksum   uint32
	Changes    uint32 // inserts, updates, deletes, truncates and DDL in the body
	BodyBytes  uint64
	// HasMessages is set for a commit with logical messages that is only received again, and is in no entry. PostgreSQL
	// sends a message and the next row in either order if they are of two subtransactions, so its Checksum may differ.
	HasMessages bool
}

// Same reports whether g is the commit h, received again: everything must be equal
// except the trace, the tag, the mark of an origin and the position, which a publisher may set differently.
func (h Header) Same(g Header) bool {
	return h.Xid == g.Xid && h.Database == g.Database && h.CommitTime.Equal(g.CommitTime) &&
		(h.Checksum == g.Checksum || h.HasMessages || g.HasMessages) && h.BodyBytes == g.BodyBytes && h.Changes == g.Changes
}

// Payload is a decoded data entry. Body shares memory with the encoded bytes.
//
// The body is a sequence of pgoutput messages in their wire form, each preceded by its
// length. A Relation message precedes the first change of each relation in the body. It
// occurs once per transaction unless the relation changes in between, so that a
// transaction can be decoded from its own bodies alone.
type Payload struct {
	Type     Type
	Header   Header // Transaction and Commit; of Fragment Xid, Checksum and BodyBytes; of Piece also Changes; of GivenUp Xid
	Attempt  uint64 // Fragment, Commit, Piece and GivenUp: number of the attempt to send this transaction
	Fragment uint32 // Fragment and Piece: its number, 1, 2, 3, …; Commit: the number of fragments
	Body     []byte // Transaction, Fragment, Piece and records
	Marks    []Mark // Marks
	// Offset is where a Piece stands in the transaction's body. If that is before the end of the previous piece,
	// a rollback to a savepoint has taken back what lies between. A piece without a body says only that.
	Offset uint64
	// Guess says of a Piece that it ends with a message with GuessPrefix.
	Guess bool
	// Reference takes the place of a Fragment's Body, unless it is zero.
	Reference Reference
	// Result is the sealed answer to the request that has made a transaction with a tag; see package results of the
	// gateway. It is no part of the transaction: a commit that is received again may lack it.
	Result []byte

	Placement *Placement // Placement
}

// Reference says that the body of a fragment is the beginning of an earlier piece of the same attempt and term.
type Reference struct {
	Number uint64 // of the piece's entry in that term
	Bytes  uint32 // how much of it counts
}

// MayBePartial is the Result of a transaction that may have changed roles or settings. Those follow in another
// entry, so this one does not prove that the log has the whole transaction. A sealed answer is longer.
const MayBePartial = "?"

// Mark says that no value of a sequence beyond Value (in the direction of its
// increment) was handed out at any position confirmed before the next mark.
type Mark struct {
	Schema, Name string
	Value        int64
}

// Op says what a change does.
type Op uint8

// The kinds of changes.
const (
	Insert Op = iota + 1
	Update
	Delete
	Truncate
	DDL     // a message with prefix DDLPrefix
	Message // any other transactional logical message
)

// ReservedPrefix is the beginning of the prefixes of Quorate's own logical messages. Messages
// with other prefixes, except TracePrefix, are those of applications.
const ReservedPrefix = "quorate."

// DDLPrefix is the prefix of the logical messages that carry DDL inside its
// transaction; the content is JSON, see catalog.DDL.
const DDLPrefix = "quorate.ddl"

// CommandPrefix is the beginning of the prefixes of all other messages that replay acts
// on, each at its place in the transaction: see replay.Config.Commands. Versions that
// do not know such a message ignore it, so it is sent only if the log level allows it.
const CommandPrefix = DDLPrefix + "."

// ContentsPrefix is the prefix of the messages that together contain all rows of a
// relation, or what a concurrent refresh has changed: quorate.send_contents of package catalog writes them.
const ContentsPrefix = CommandPrefix + "contents"

// SessionPrefix is the prefix of the message with the settings of a session, as far as
// functions of its tables may depend on them; see quorate.tell_session.
const SessionPrefix = CommandPrefix + "session"

// OnlyWithRowsPrefix is the prefix of an empty message before that one, from log level 15 on. It says that the settings alone make
// no entry. Below that level they do, and a commit that is decoded again must give what the log has.
const OnlyWithRowsPrefix = "quorate.local.session"

// LevelPrefix is the prefix of the message that raises the log level; see
// catalog.RaiseLevel.
const LevelPrefix = CommandPrefix + "level"

// GlobalsPrefix is the prefix of the messages with objects of the whole server, and
// others that fire no event trigger: see package globals. They contain password
// verifiers, so their content is never displayed.
const GlobalsPrefix = CommandPrefix + "globals"

// VerifyPrefix is the prefix of the messages by which regions compare their tables; see
// package verify. Each goes into the log that its table belongs to.
const VerifyPrefix = CommandPrefix + "verify"

// MessagesPrefix is the prefix of the mark after which capture keeps the messages of
// applications; see quorate.keep_messages. The mark itself is in no entry.
const MessagesPrefix = CommandPrefix + "messages"

// LargeObjectPrefix is the prefix of the messages that create, write, truncate and unlink
// large objects; see quorate.replay_large_object.
const LargeObjectPrefix = CommandPrefix + "large_object"

// SequencePrefix is the prefix of the message with the value to which setval has moved a sequence that no mark can cover
// yet; see quorate.send_sequence.
const SequencePrefix = CommandPrefix + "sequence"

// AnalyzePrefix is the prefix of the message that names tables on which the leader has run
// ANALYZE; see package statistics.
const AnalyzePrefix = CommandPrefix + "analyze"

// GeneratedPrefix is the prefix of the message with the generated columns of one row, which the rows of PostgreSQL 15
// to 17 lack. It is signed like a command, but belongs to the rows, and gives its transaction no batch of its own.
const GeneratedPrefix = ReservedPrefix + "generated"

// SnapshotPrefix is the prefix of the message with the leader's snapshot; see quorate.send_snapshot. It is signed like a
// command, but changes no schema, so it gives its transaction no batch of its own.
const SnapshotPrefix = ReservedPrefix + "snapshot"

// WantsSnapshotPrefix is the prefix of the message, outside any transaction, by which a database asks for that one.
const WantsSnapshotPrefix = LocalPrefix + ".snapshot"

// KeysPrefix is the prefix of a message in a transaction that adds a key to a table which another shard refers to; see quorate.note_keys.
const KeysPrefix = LocalPrefix + ".keys"

// BuildsPrefix is the prefix of the message that lists the leader's long index builds; see package ahead.
const BuildsPrefix = CommandPrefix + "builds"

// GuessPrefix is the prefix of the message with a long command that has just begun; see catalog.ReplayGuess. It
// has no effect: the command follows as any other does, if it succeeds.
const GuessPrefix = CommandPrefix + "guess"

// UnfinishedCommand names the message with the invalid indexes and the pending detachment of a table; see
// catalog.ReplayUnfinished. UnfinishedPrefix is its prefix.
const (
	UnfinishedCommand = "unfinished"
	UnfinishedPrefix  = CommandPrefix + UnfinishedCommand
)

// LocalPrefix is the beginning of the prefixes of a region's own bookkeeping messages,
// which capture drops.
const LocalPrefix = "quorate.local"

// PaddingPrefix is the prefix of messages that only take room, in the WAL or in the memory of decoding.
const PaddingPrefix = LocalPrefix + ".padding"

// UnawaitedPrefix is the prefix of a message in a transaction whose COMMIT a gateway awaits
// instead of the server; see quorate.leave_wait.
const UnawaitedPrefix = LocalPrefix + ".unawaited"

// UnpublishedPrefix is the prefix of a message in a transaction of replay whose further rows may
// not be published. Its content is the schema of the next row.
const UnpublishedPrefix = LocalPrefix + ".unpublished"

// LocalSchema is the schema of a region's own bookkeeping tables, whose changes capture
// drops.
const LocalSchema = "quorate"

// FenceSchema contains the functions that a region's triggers call. It has no tables.
const FenceSchema = "quorate_fence"

// TracePrefix is the prefix of the logical message that carries the client's W3C
// traceparent inside its transaction.
const TracePrefix = "traceparent"

// Relation describes a table as the publisher saw it at that point of its WAL.
type Relation struct {
	ID       uint32
	Schema   string
	Name     string
	Identity byte // 'd' default, 'n' nothing, 'f' full, 'i' index
	Columns  []Column
}

// Column is a column of a Relation.
type Column struct {
	Name    string
	TypeOID uint32 // as in the publisher's database; elsewhere only the oids of built-in types mean the same
	TypeMod int32
	Key     bool // part of the replica identity
}

// ValueKind says how a value is given.
type ValueKind byte

// The kinds of values, as on the wire.
const (
	Null      ValueKind = 'n'
	Unchanged ValueKind = 'u' // an unchanged TOAST value, not sent
	Text      ValueKind = 't'
)

// Value is one column of a tuple. Data is shared with the body.
type Value struct {
	Kind ValueKind
	Data []byte
}

// Change is a decoded change from a body. Its slices belong to the reader and are valid
// until its next call; the data of values is valid until the body's bytes are reused.
type Change struct {
	Op       Op
	Relation *Relation   // Insert, Update, Delete
	OldKind  byte        // Update, Delete: 'K' key, 'O' whole old row, 0 none
	Old      []Value     // one for each column of Relation
	New      []Value     // Insert, Update
	Truncate []*Relation // Truncate
	Cascade  bool
	Restart  bool // RESTART IDENTITY
	Prefix   string
	Content  []byte // DDL, Message
}
