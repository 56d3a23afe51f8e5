package restore

import (
	"fmt"
	"regexp"
	"strconv"
	"time"

	"quorate/paxosgroup"
)

// Kind says how a target is given.
type Kind uint8

// The kinds of targets.
const (
	Latest    Kind = iota + 1 // the end of the archive
	AtTime                    // each log ends before its first commit that is later
	AtSlot                    // one log ends with the slot, the others at its commit time
	Before                    // the same, without the slot
	ImageOnly                 // no log is replayed
	Tail                      // as far as the logs go without a gap, at slots after which a region's logs can begin
)

// Target is the state to restore.
type Target struct {
	Kind Kind
	Time time.Time
	// Shard, main if empty, has Slot in its log. Transaction, as quorate.transaction_id() returns it,
	// can stand for both.
	Shard       string
	Slot        paxosgroup.Slot
	Transaction string
	// Alone says that only the tables of that log matter: the other logs go no further than it needs.
	Alone bool
	Image string // to start from; empty: the newest that is not past the target

	group paxosgroup.GroupID // of Shard, once it is known
}

const mainShard = "main"

// String returns the target as flags of quorate restore.
func (t Target) String() string {
	var flags string
	switch t.Kind {
	case AtTime:
		flags = "--time " + t.Time.UTC().Format(time.RFC3339Nano)
	case AtSlot:
		flags = fmt.Sprint("--slot ", t.Slot)
	case Before:
		flags = fmt.Sprint("--before ", t.Slot)
	case ImageOnly:
		return "--image " + t.Image
	default:
		return "--latest"
	}
	if t.Shard != "" && t.Shard != mainShard {
		flags += " --shard " + t.Shard
	}
	return flags
}

func (t Target) pinned() bool { return t.Kind == AtSlot || t.Kind == Before }

// last returns the last slot to restore of the log that the target names.
func (t Target) last() paxosgroup.Slot {
	if t.Kind == Before {
		return t.Slot - 1
	}
	return t.Slot
}

var transactionID = regexp.MustCompile(`^.+:([0-9a-f]{16}):\d{1,18}:(\d{1,18})$`)

// ParseCommit returns a target that names a commit by its slot or its transaction id.
func ParseCommit(kind Kind, text, shard string) (Target, error) {
	if transactionID.MatchString(text) {
		return Target{Kind: kind, Transaction: text}, nil
	}
	slot, err := strconv.ParseUint(text, 10, 63)
	if err != nil || slot == 0 {
		return Target{}, fmt.Errorf("%q is neither a slot, as paxosctl backup find prints it, nor an id from quorate.transaction_id()", text)
	}
	return Target{Kind: kind, Shard: shard, Slot: paxosgroup.Slot(slot)}, nil
}

// UnreachableError says why a target cannot be restored.
type UnreachableError struct {
	Why     error
	Nearest Target // one that can; the zero Target if none is known
}

func (e *UnreachableError) Error() string {
	if e.Nearest.Kind == 0 {
		return "the target cannot be reached: " + e.Why.Error()
	}
	return fmt.Sprintf("the target cannot be reached: %v\nThe nearest that can: %s", e.Why, e.Nearest)
}

func (e *UnreachableError) Unwrap() error { return e.Why }
