package capture

import (
	"bytes"

	"quorate/replication/entry"
)

// parseTag reads the content of a message with entry.SignedTagPrefix, which release 0.4 wrote.
// It returns 0 if the session's setting is no tag.
func parseTag(content []byte) entry.Tag {
	_, value, _ := bytes.Cut(content, []byte(`"session": "`))
	tag, _ := entry.ParseTag(string(bytes.TrimSuffix(value, []byte(`"}`))))
	return tag
}
