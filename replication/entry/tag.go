package entry

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"strconv"
)

// TagSetting is the start-up setting with which a gateway gives a server session its Tag.
const TagSetting = "quorate.tag"

// The prefixes of the message by which a transaction tells its session's tag; see quorate.send_tag.
// The message itself is in no entry.
const (
	// TagPrefix is that of a message which has only the tag. Every role can write one, as it can set TagSetting.
	TagPrefix = LocalPrefix + ".tag"
	// SignedTagPrefix is that of the message below log level 11.
	SignedTagPrefix = ReservedPrefix + "tag"
)

// Tag names the session that wrote a transaction: 40 random bits. 0 is none.
type Tag uint64

const (
	tagBits   = 40
	tagDigits = tagBits / 4
)

// NewTag returns a random tag, which is never 0.
func NewTag() Tag {
	for {
		var b [8]byte
		rand.Read(b[:])
		if t := Tag(binary.BigEndian.Uint64(b[:]) >> (64 - tagBits)); t != 0 {
			return t
		}
	}
}

// String returns the value of TagSetting: ten hexadecimal digits.
func (t Tag) String() string { return fmt.Sprintf("%0*x", tagDigits, uint64(t)) }

// ParseTag reads what String returns for a tag other than 0.
func ParseTag(text string) (Tag, bool) {
	n, err := strconv.ParseUint(text, 16, tagBits)
	if err != nil || n == 0 || len(text) != tagDigits {
		return 0, false
	}
	return Tag(n), true
}
