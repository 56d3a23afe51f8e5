package sqltext

import "strings"

// preparedBit tells the digests of prepared statements from those of routines with the same names.
const preparedBit Name = 1 << 61

// PreparedOf returns the digest of a prepared statement's name.
func PreparedOf(name string) Name { return NameOf(name) ^ preparedBit }

// EachPrepare calls f with PreparedOf each name after PREPARE.
func EachPrepare(text string, f func(Name)) {
	eachIdentifier(text, func(before token, name Name) {
		if before.kind == keyword && strings.EqualFold(before.text, "prepare") {
			f(name ^ preparedBit)
		}
	})
}

// eachIdentifier reads a text with backslashes twice, because their meaning depends on a setting.
func eachIdentifier(text string, f func(before token, name Name)) {
	for _, backslashes := range []bool{false, true} {
		if backslashes && !strings.Contains(text, `\`) {
			return
		}
		var before token
		for t := nextToken(text, 0, backslashes); t.kind != none; before, t = t, nextToken(text, t.end, backslashes) {
			if t.identifier() {
				f(before, digestOf(t.text, t.kind == keyword))
			}
		}
	}
}
