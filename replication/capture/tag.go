package capture

import (
	"bytes"

	"quorate/replication/entry"
)

// parseTag reads the content of a message with entry.SignedTagPrefix, which quorate.send_tag writes.
// It returns 0 if the session's setting is no tag.
func parseTag(content []byte) entry.Tag {
	_, value, _ := bytes.Cut(content, []byte(`"session": "`))
	tag, _ := entry.ParseTag(string(bytes.TrimSuffix(value, []byte(`"}`))))
	return tag
}

// mayTag reports whether an entry may have a tag. It asks only until that is so.
func (d *decoder) mayTag() bool {
	if d.tagsAllowed != nil && d.tagsAllowed() {
		d.tagsAllowed = nil
	}
	return d.tagsAllowed == nil
}
