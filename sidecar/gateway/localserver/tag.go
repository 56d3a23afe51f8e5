package localserver

import (
	"bytes"
	"fmt"
	"maps"
	"strings"

	"quorate/replication/entry"
	"quorate/sidecar/pgwire"
)

// A client's gateway asks for a tag in the start-up packet. The server's region chooses it, because it may
// hand out a server session that has one already, and answers in a ParameterStatus of the greeting.

const (
	// WantsTag is the value of entry.TagSetting by which a gateway asks.
	WantsTag  = "new"
	tagMarker = "quorate.tagged\x00"
)

// Tagging is what a region says of a server session whose transactions have a tag in the log.
type Tagging struct {
	Tag      entry.Tag // 0: the session has none
	Reused   bool      // another client has had it
	Defaults string    // see pgserver.Verifier.Defaults
}

// tagged returns the parameters for the server, with a tag if one was asked for and can be had.
func (a *localAttempt) tagged(parameters map[string]string) (map[string]string, entry.Tag) {
	if _, asked := parameters[entry.TagSetting]; !asked {
		return parameters, 0
	}
	parameters = maps.Clone(parameters)
	if a.slots != nil || a.local.Apart(parameters) {
		delete(parameters, entry.TagSetting)
		return parameters, 0
	}
	tag := entry.NewTag()
	parameters[entry.TagSetting] = tag.String()
	return parameters, tag
}

// tellTag adds the session's tag, if it has one, to its greeting.
func (a *localAttempt) tellTag(b *session, reused bool) {
	if b.tag != 0 {
		b.Greeting = append(b.Greeting, pgwire.Frame(pgwire.ParameterStatus, fmt.Appendf(nil, "%s%s %t %s\x00", tagMarker, b.tag, reused, a.password.Defaults))...)
	}
}

// TaggingIn reads that message.
func TaggingIn(greeting []byte) (t Tagging) {
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		if value, found := bytes.CutPrefix(body, []byte(tagMarker)); found && kind == pgwire.ParameterStatus {
			if fields := strings.Fields(strings.TrimSuffix(string(value), "\x00")); len(fields) == 3 {
				t.Tag, _ = entry.ParseTag(fields[0])
				t.Reused, t.Defaults = fields[1] != "false", fields[2]
			}
		}
		return false
	})
	return t
}
