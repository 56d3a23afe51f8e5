package main

import (
	"fmt"
	"strings"
	"unicode"
)

// anchors are the places of a page that a link can name after its #.
type anchors struct {
	headings map[string]bool
	explicit map[string]bool // of HTML tags; they do not count when headings are numbered
}

func newAnchors() anchors { return anchors{map[string]bool{}, map[string]bool{}} }

// addHeading gives a heading the id that GitHub gives it: in lower case, without punctuation and
// symbols, with a hyphen for each space, and with -1, -2 and so on if that id is taken.
func (a anchors) addHeading(title string) {
	base := strings.Map(func(r rune) rune {
		switch {
		case r == ' ' || r == '-':
			return '-'
		case unicode.In(r, unicode.Letter, unicode.Mark, unicode.Nd, unicode.Nl, unicode.Pc):
			return unicode.ToLower(r)
		}
		return -1
	}, title)
	id := base
	for n := 1; a.headings[id]; n++ {
		id = fmt.Sprintf("%s-%d", base, n)
	}
	a.headings[id] = true
}

func (a anchors) addExplicit(id string) { a.explicit[id] = true }

// has reports whether id is an anchor. Browsers take # and #top for the top of any page.
func (a anchors) has(id string) bool {
	return a.headings[id] || a.explicit[id] || id == "" || id == "top"
}
