package gateway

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
	wantsTag  = "new"
	tagMarker = "quorate.tagged\x00"
)

// tagging is what a region says of a server session whose transactions have a tag in the log.
type tagging struct {
	tag      entry.Tag // 0: the session has none
	reused   bool      // another client has had it
	defaults string    // see pgserver.Verifier.Defaults
}

// askForTag removes a client's own value of the tag's setting, and asks for a tag if the session may be kept.
func (g *Gateway) askForTag(o loginRequest) {
	maps.DeleteFunc(o.parameters, func(name, _ string) bool { return strings.EqualFold(name, entry.TagSetting) })
	if o.writes && !g.local.apart(o.parameters) && g.cfg.Region.KeepsSessions() && g.judge() != nil {
		o.parameters[entry.TagSetting] = wantsTag
	}
}

// tagged returns the parameters for the server, with a tag if one was asked for and can be had.
func (a *localAttempt) tagged(parameters map[string]string) (map[string]string, entry.Tag) {
	if _, asked := parameters[entry.TagSetting]; !asked {
		return parameters, 0
	}
	parameters = maps.Clone(parameters)
	if a.slots != nil || a.local.apart(parameters) {
		delete(parameters, entry.TagSetting)
		return parameters, 0
	}
	tag := entry.NewTag()
	parameters[entry.TagSetting] = tag.String()
	return parameters, tag
}

// tellTag adds the session's tag, if it has one, to its greeting.
func (a *localAttempt) tellTag(b *backend, reused bool) {
	if b.tag != 0 {
		b.greeting = append(b.greeting, pgwire.Frame(pgwire.ParameterStatus, fmt.Appendf(nil, "%s%s %t %s\x00", tagMarker, b.tag, reused, a.password.Defaults))...)
	}
}

// taggingIn reads that message.
func taggingIn(greeting []byte) (t tagging) {
	keepMessages(greeting, func(kind byte, body []byte) bool {
		if value, found := bytes.CutPrefix(body, []byte(tagMarker)); found && kind == pgwire.ParameterStatus {
			if fields := strings.Fields(strings.TrimSuffix(string(value), "\x00")); len(fields) == 3 {
				t.tag, _ = entry.ParseTag(fields[0])
				t.reused, t.defaults = fields[1] != "false", fields[2]
			}
		}
		return false
	})
	return t
}

// supersession returns a function that reports whether this region has lost and regained the lead of a place
// since the call. The client's gateway may then have sent the session's open request to another leader.
func (l *leaders) supersession(at place) func() bool {
	shards := l.joined()
	if shards == nil {
		return func() bool { return false }
	}
	since := shards.Departures()
	return func() bool {
		if shards.Departures() == since {
			return false
		}
		shard, _ := l.shardOf(at)
		return shards.Returned(shard) > since
	}
}
