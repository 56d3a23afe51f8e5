// Package sqlnotice lists the messages in which Quorate's SQL functions talk to a sidecar. Each is a
// notice of level INFO in the client's own session, and is told apart by its SQLSTATE. Clients of a
// gateway do not get them.
//
// A code has one meaning, and one reader that takes the notice out of the stream. The server's output
// passes the readers in this order:
//
//	in the server's region:  earlycommit.Conn (EarlyAsked), then replicationslots (SlotCall)
//	in the client's region:  the gateway's tracker (all others)
//
// The client's region may run an earlier version, so the codes that the tracker reads never change.
// The SQL has no codes of its own: see Fill.
package sqlnotice

import "strings"

const (
	// Announcement has the id of the running transaction, which has written: see quorate.announce.
	Announcement = "QU001"
	// LeftWaiting says that COMMIT will not wait, and for which synchronous_commit the gateway must: see
	// quorate.leave_wait.
	LeftWaiting = "QU002"
	// Unmuted says that the running transaction sends warnings for the gateway's sake, which its client
	// has turned off: see quorate.unmute.
	Unmuted = "QU003"
	// TagSent has the number of the running transaction, which has got the session's tag without an
	// Announcement: see quorate.send.
	TagSent = "QU004"
	// EarlyAsked says that a transaction asks to commit early. Its text is "early" if it will, and "wait"
	// if there was no permit: see quorate.commit_early.
	EarlyAsked = "QU005"
	// SlotCall asks the sidecar to act for a function of the cluster's replication slots.
	SlotCall = "QU010"
)

// StatePrefix begins the codes of the notices that only describe a session's state. They have no data of
// the database, and the server waits for no answer.
const StatePrefix = "QU00"

// Names has the name of each code. A code that is used twice does not compile.
var Names = map[string]string{
	Announcement: "Announcement",
	LeftWaiting:  "LeftWaiting",
	Unmuted:      "Unmuted",
	TagSent:      "TagSent",
	EarlyAsked:   "EarlyAsked",
	SlotCall:     "SlotCall",
}

// Fill replaces each comment /* sqlnotice.NAME */ in SQL with that code, as a constant. A name that is not
// in the list stays a comment, which leaves a syntax error.
func Fill(sql string) string {
	for code, name := range Names {
		sql = strings.ReplaceAll(sql, "/* sqlnotice."+name+" */", "'"+code+"'")
	}
	return sql
}

// AsksEarly reports whether a notice is EarlyAsked. Earlier versions gave that one the code of TagSent,
// whose text is a number. Their functions stay in a database until the new sidecar has replaced them.
func AsksEarly(code, text []byte) bool {
	return string(code) == EarlyAsked || string(code) == TagSent && (string(text) == "early" || string(text) == "wait")
}
