package tracker

import (
	"bytes"
	"cmp"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// keptDefaults are the settings that a server reports and that change how values are read or written. Drivers look at
// them once, when they connect, and servers may differ in them: initdb takes some from its machine.
var keptDefaults = []string{"TimeZone", "DateStyle", "IntervalStyle", "standard_conforming_strings", "client_encoding"}

// defaults are the values of these settings.
type defaults struct {
	first map[string]string // when the client logged in
	told  map[string]string // those that have been reported since

	backslashes bool // standard_conforming_strings is off
}

// Greeted takes the messages with which the first server has begun the session.
func (t *Tracker) Greeted(greeting []byte) {
	t.defaults.first = reportsIn(greeting)
	t.defaults.backslashes = t.defaults.first["standard_conforming_strings"] == "off"
	t.usage.Calls.UTF8 = t.defaults.first["client_encoding"] == "UTF8" && t.defaults.first["server_encoding"] == "UTF8"
}

// reportsIn returns the settings that whole messages report.
func reportsIn(messages []byte) map[string]string {
	reports := map[string]string{}
	for len(messages) >= headerBytes {
		size := min(len(messages), pgwire.MessageBytes(messages))
		if name, value := report(messages[headerBytes:size]); messages[0] == parameterStatus && (name == "server_encoding" || slices.Contains(keptDefaults, name)) {
			reports[name] = value
		}
		messages = messages[size:]
	}
	return reports
}

// report reads the body of a ParameterStatus.
func report(body []byte) (name, value string) {
	n, rest, _ := bytes.Cut(body, []byte{0})
	v, _, _ := bytes.Cut(rest, []byte{0})
	return string(n), string(v)
}

// reported takes a ParameterStatus that the client gets.
func (t *Tracker) reported(body []byte) {
	name, value := report(body)
	if !slices.Contains(keptDefaults, name) {
		return
	}
	if t.defaults.told == nil {
		t.defaults.told = map[string]string{}
	}
	switch t.defaults.told[name] = value; name {
	case "client_encoding":
		t.usage.reencoded()
		t.memory.changed = true
	case "standard_conforming_strings":
		t.defaults.backslashes, t.cache = value == "off", analysisCache{}
	}
}

// OtherDefaults takes the greeting of a server that the session is to go on with. It returns the settings in which that
// server differs, with the values that the session must keep. A default that the old server has got by a reload of its
// configuration does not differ if the next server has it too.
func (t *Tracker) OtherDefaults(greeting []byte) map[string]string {
	d, next, other := &t.defaults, reportsIn(greeting), map[string]string{}
	mayHaveSet := t.usage.setsDefault || t.usage.Computed
	for _, name := range keptDefaults {
		first, known := d.first[name]
		switch value := next[name]; {
		case !known || value == first:
		case value == d.told[name] && !mayHaveSet:
			d.first[name] = value
		default:
			other[name] = first
		}
	}
	return other
}

// encoding returns the client's.
func (t *Tracker) encoding() string {
	if t.usage.Calls.UTF8 {
		return "UTF8"
	}
	return cmp.Or(t.defaults.told["client_encoding"], t.defaults.first["client_encoding"])
}

// checkedSteps returns the steps that were read from a text, unless one of its backslashes is half of a character.
// Steps keep parts of the text for the next server, so they cannot come from a masked one.
func (t *Tracker) checkedSteps(text []byte, steps []sqltext.Step) []sqltext.Step {
	backslash := []byte{'\\'}
	if masked, changed := sqltext.MaskSecondBytes(text, t.encoding()); changed && bytes.Count(masked, backslash) != bytes.Count(text, backslash) {
		return []sqltext.Step{{Kind: sqltext.Unknown}}
	}
	return steps
}
