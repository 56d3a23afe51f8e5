package sqltext

import (
	"slices"
	"strings"
)

// Effects is what a text may do to a session.
type Effects struct {
	// Names are the custom settings that it sets or reads, in lower case. Some may be none.
	Names []string
	// Sets says that it may make one of these.
	Sets bool
	// Computed says that it may make a setting whose name is not in the text, and Lasting that this
	// setting may outlive the transaction. The seed of random() counts as a lasting one, because it cannot be read.
	Computed, Lasting bool
	// Parameters are the numbers of the parameters whose values name a lasting setting, which the caller sees in the Bind message.
	Parameters []int
	// Loads says that it may load a library, which DISCARD ALL does not undo.
	Loads bool
	// CreatesSlot says that it may create a replication slot that outlives the session.
	CreatesSlot bool
}

// effects collects the Effects of a text.
type effects struct {
	Effects
	named map[string]bool // has the Names
}

// wants also takes the string constants that nothing is known to run, if they may have a setting. A routine may run them.
func (*effects) wants(p piece) bool {
	return !p.quotedOnly() || p.unreadable && p.certainty >= possible || strings.Contains(Lower(p.text), "set")
}

// doubt notes that the text may make any setting.
func (e *effects) doubt() { e.Computed, e.Lasting = true, true }

func (e *effects) read(p piece) {
	if p.unreadable || p.runsUnknown() || p.procedural && p.depth > 0 && p.runsData(nil) {
		e.doubt()
	}
	if p.depth == 0 && isForeign(p.language) {
		EachWord(p.text, func(word string, _ int) {
			if isOneOf(word, "set", "set_config") {
				e.doubt()
			}
		})
	}
	bound, first := p.ofClient(), !p.tokens.at(0).is(";")
	for s := range p.tokens.split(false) {
		bound = bound && !s[0].isAny("create", "prepare") // these have parameters of their own
		updates, begins := false, !p.appended || !first
		for i, t := range s {
			switch c, called := s.callAt(i); {
			case t.escaped && t.kind == quoted:
				e.doubt()
			case t.is("update"):
				updates = true
			case t.isAny("set", "show", "reset") && s.at(i-1).is("."):
			case t.is("set"):
				e.Lasting = e.Lasting || !p.quotedOnly() && !p.appended && !updates && s[i+1:].namesSeed()
				e.set(s[i+1:], p.dynamic && i == 0 && begins)
			case t.is("load") && i == 0 && s.at(1).kind == literal && !p.quotedOnly(): // a library may do anything
				e.Loads = true
				e.doubt()
			case t.isAny("show", "reset"):
				name, _ := s[i+1:].name()
				e.add(name)
			case called && !s.onlyNames():
				e.call(c, p, bound)
			}
		}
		first = false
	}
}

// onlyNames reports whether a statement names routines and privileges without using them.
func (ts tokens) onlyNames() bool { return ts[0].isAny("grant", "revoke", "comment") }

// set reads what follows SET. In a fragment of dynamic SQL the name may be added later.
func (e *effects) set(ts tokens, fragment bool) {
	local := false
	if t := ts.at(0); (t.is("session") || t.is("local")) && !ts.at(1).is(".") {
		local, ts = t.is("local"), ts[1:]
	}
	name, n := ts.name()
	e.Sets, e.Lasting = e.add(name) || e.Sets, e.Lasting || !local && IsHidden(name)
	next := ts.at(n)
	whole := n > 0 && (next.is("=") || next.identifier() || next.kind == literal) && !strings.Contains(name, "%")
	listed := n == 1 && ts[0].isAny("role", "transaction", "constraints", "authorization", "schema", "names", "time")
	if fragment && !whole && !listed {
		e.Computed, e.Lasting = true, e.Lasting || !local
	}
}

// namesSeed takes what follows SET, and reports whether the command seeds random(). No other server can be given that state.
func (ts tokens) namesSeed() bool {
	return ts.at(0).is("seed") || ts.at(0).isAny("session", "local") && ts.at(1).is("seed")
}

// name reads identifiers with dots between them, and returns how many tokens that took.
func (ts tokens) name() (_ string, n int) {
	var parts []string
	for ; ts.at(n).identifier() && (n == 0 || ts[n-1].is(".")); n += 2 {
		parts = append(parts, ts[n].text[:min(len(ts[n].text), identifierMax)])
	}
	return Lower(strings.Join(parts, ".")), max(0, n-1)
}

// add notes a name if it is of a custom setting. PostgreSQL lists the others.
func (e *effects) add(name string) bool {
	if !IsCustom(name) {
		return false
	}
	if name = Lower(name); !e.named[name] {
		e.Names, e.named = append(e.Names, name), with(e.named, name)
	}
	return true
}

// IsCustom reports whether PostgreSQL accepts a name for a custom setting.
func IsCustom(name string) bool {
	parts := strings.Split(name, ".")
	return len(parts) > 1 && !slices.ContainsFunc(parts, func(part string) bool {
		return part == "" || !isStart(part[0]) || slices.ContainsFunc([]byte(part), func(c byte) bool { return !isStart(c) && !isDigit(c) && c != '$' })
	})
}

// IsHidden reports whether a setting is one that a session can make and that pg_settings shows only to
// superusers. A session that has changed its role since cannot be asked for it.
func IsHidden(name string) bool {
	return slices.Contains([]string{"dynamic_library_path", "extension_control_path", "session_preload_libraries"}, Lower(name))
}

// call takes a call of a function. bound says that $1 is a parameter of a Bind message.
func (e *effects) call(c call, p piece, bound bool) {
	switch c.name {
	case "current_setting":
		name, _ := c.rest.argument(0).constant()
		e.add(name)
	case "setseed":
		e.Lasting = e.Lasting || !p.quotedOnly()
	case "set_config":
		name, constant := c.rest.argument(0).constant()
		switch n, lasts := c.rest.argument(0).parameter(), !c.rest.argument(2).isTrue(); {
		case constant && !(p.dynamic && strings.Contains(name, "%")):
			e.Sets, e.Lasting = e.add(name) || e.Sets, e.Lasting || IsHidden(name) && lasts || Lower(name) == "seed"
		case n > 0 && bound && lasts:
			e.Computed, e.Parameters = true, append(e.Parameters, n)
		default:
			e.Computed, e.Lasting = true, e.Lasting || lasts
		}
	case "pg_create_logical_replication_slot", "pg_create_physical_replication_slot", "pg_copy_logical_replication_slot", "pg_copy_physical_replication_slot":
		e.CreatesSlot = e.CreatesSlot || !p.quotedOnly() && !c.rest.argument(2).isTrue() // the third says temporary
	default:
		query, runs := c.query()
		if _, constant := query.constant(); runs && !constant && !p.quotedOnly() {
			e.doubt()
		}
	}
}
