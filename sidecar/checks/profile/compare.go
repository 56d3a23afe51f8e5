package profile

import (
	"slices"
	"strings"

	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/status/health"
)

// intendedKey is where an operator declares that a difference is intended.
const intendedKey = "postgres.intended_differences"

// comparison is that of a region's profile with the leader's.
type comparison struct {
	region, leader string
	here, there    *profilepb.Profile
}

// problems returns the differences that neither region intends.
func (c comparison) problems() []health.Problem {
	if c.here == nil || c.there == nil {
		return nil
	}
	return slices.DeleteFunc(append([]health.Problem{
		c.compareSettings(),
		c.compareRules("pg_hba.conf", c.here.GetHba(), c.there.GetHba()),
		c.compareRules("pg_ident.conf", c.here.GetIdent(), c.there.GetIdent()),
		c.comparePasswords(),
		c.compareCollations(),
	}, c.compareHardening()...), func(p health.Problem) bool { return p.Text == "" })
}

// intended counts the declarations of both regions, so that the one which differs needs it alone, whichever leads.
func (c comparison) intended(name string) bool {
	return slices.ContainsFunc(slices.Concat(c.here.GetIntended(), c.there.GetIntended()), func(s string) bool { return strings.EqualFold(s, name) })
}
