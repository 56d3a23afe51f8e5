package admission

import (
	"errors"
	"reflect"
	"slices"
	"time"
)

// Copy is what the sidecar knows of the rules that the server has loaded.
type Copy struct {
	Rules // without lines if none could be taken yet
	// Compared is the server's time at which the last reading of the files began. The copy accounts for all earlier reloads.
	Compared time.Time
	// Doubts names the files that changed after a reload and before they were read. The server may have any version of them.
	Doubts []string
}

// part is one of the three things that the server loads by itself.
type part struct {
	name    string
	version func(*reading) *version
	take    func(to, from *Rules)
}

var parts = []part{
	{"pg_hba.conf", func(r *reading) *version { return &r.lines }, func(to, from *Rules) { to.Lines = from.Lines }},
	{"pg_ident.conf", func(r *reading) *version { return &r.mappings }, func(to, from *Rules) { to.Mappings = from.Mappings }},
	{"ssl_ca_file or ssl_crl_file", func(r *reading) *version { return &r.authority }, func(to, from *Rules) { to.Authority = from.Authority }},
}

// agrees reports whether this part of the files has no error, and says the same as other rules.
func (p part) agrees(r *reading, other *Rules) bool {
	var one, two Rules
	p.take(&one, &r.Rules)
	p.take(&two, other)
	return p.version(r).fault == nil && reflect.DeepEqual(one, two)
}

// discountTouches gives each part that says the same as in an earlier reading the time that it had then. So a touch, a
// chown or an identical rewrite does not count as an edit.
func (r *reading) discountTouches(earlier *reading) {
	if earlier == nil {
		return
	}
	for _, p := range parts {
		if now, then := p.version(r), p.version(earlier); then.fault == nil && p.agrees(r, &earlier.Rules) && then.changed.Before(now.changed) {
			now.changed = then.changed
		}
	}
}

// confirms reports whether a copy stays right whenever the server has reloaded.
func (r *reading) confirms(c *Copy) bool {
	return len(c.Doubts) == 0 && len(r.Lines) > 0 && reflect.DeepEqual(&r.Rules, &c.Rules)
}

var errNotLoaded = errors.New("the file was edited after the last reload")

// why returns the reason for which a server that last reloaded at a time does not have this version.
func (v version) why(loadedAt time.Time) error {
	if v.fault == nil && v.changed.After(loadedAt) {
		return errNotLoaded
	}
	return v.fault
}

// inForce returns a copy with those parts of the files that the server has loaded, and why the lines are not among them.
func (r *reading) inForce(loadedAt time.Time, before *Copy) (_ *Copy, fault error) {
	next := &Copy{Rules: r.Rules, Compared: r.begun}
	// Without a new reload, a newer file is only an edit that waits for one. A time in the future says nothing.
	reloaded := loadedAt.After(before.Compared) || before.Compared.After(r.begun)
	for _, p := range parts {
		v := p.version(r)
		if v.why(loadedAt) == nil {
			continue
		}
		p.take(&next.Rules, &before.Rules)
		if slices.Contains(before.Doubts, p.name) || reloaded && v.changed.After(loadedAt) && !p.agrees(r, &before.Rules) {
			next.Doubts = append(next.Doubts, p.name)
		}
	}
	return next, r.lines.why(loadedAt)
}
