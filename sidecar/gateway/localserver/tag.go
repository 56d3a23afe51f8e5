package localserver

import (
	"bytes"
	"fmt"
	"maps"
	"strings"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgwire"
)

// A client's gateway asks for a tag in the start-up packet. The server's region chooses it, because it may
// hand out a server session that has one already, and answers in a ParameterStatus of the greeting.

const (
	// WantsTag is the value of entry.TagSetting by which a gateway asks.
	WantsTag = "new"
	// TagIfChosen is the parameter by which it asks if its own default is config.KeepOff. The session then gets a tag
	// only if its role or its database has chosen otherwise. The servers of earlier releases keep it as a setting.
	TagIfChosen = "quorate.tag_if_chosen"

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
	_, wanted := parameters[entry.TagSetting]
	if _, ifChosen := parameters[TagIfChosen]; !wanted && !ifChosen {
		return parameters, 0
	}
	if value := a.roleChoice(); value != "" {
		keep, _ := config.ParseKeep(value)
		wanted = keep != config.KeepOff
	}
	parameters = maps.Clone(parameters)
	delete(parameters, TagIfChosen)
	if !wanted || a.slots != nil || a.apart() {
		delete(parameters, entry.TagSetting)
		return parameters, 0
	}
	tag := entry.NewTag()
	parameters[entry.TagSetting] = tag.String()
	return parameters, tag
}

// roleChoice returns what the role or the database sets config.KeepSetting to; empty: nothing, or the client sets it.
func (a *localAttempt) roleChoice() string {
	if _, own := pgwire.Setting(a.request.Parameters, config.KeepSetting); own {
		return ""
	}
	return a.password.Keep
}

// invalidChoice warns a client whose role or database has a value that PostgreSQL could not check.
var invalidChoice = pgwire.Frame('N', []byte("SWARNING\x00VWARNING\x00C"+refusal.CodeInvalidValue+"\x00Minvalid value for parameter \""+config.KeepSetting+
	"\": this session ends if the leader fails\x00HSet it to safe, always or off with ALTER ROLE or ALTER DATABASE.\x00\x00"))

// tellTag adds the session's tag, if it has one, to its greeting.
func (a *localAttempt) tellTag(b *session, reused bool) {
	value := a.roleChoice()
	if _, valid := config.ParseKeep(value); !valid && value != "" && a.request.Writes && !a.request.Early {
		b.Greeting = append(b.Greeting, invalidChoice...)
	}
	if b.tag != 0 {
		b.Greeting = append(b.Greeting, pgwire.Frame(pgwire.ParameterStatus, fmt.Appendf(nil, "%s%s %t %s\x00", tagMarker, b.tag, reused, a.password.Defaults))...)
		if changers := b.routines.changers.Load(); changers != nil {
			b.Greeting = append(b.Greeting, *changers...)
		}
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
