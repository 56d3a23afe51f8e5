// Package spelling writes generated SQL as different people would, without changing what it means.
//
// PostgreSQL reads "create function" and "CREATE FUNCTION" alike in every locale, and takes each character outside
// ASCII for a letter. Code that reads SQL with lower() or [[:alpha:]] does neither: in a Turkish database, the capital
// of i is not I. Generators that always write capital keywords and English names would never show that.
package spelling

import (
	"hash/fnv"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
)

// foreign are letters that a locale may fold, or may not know as letters. PostgreSQL leaves them as they are.
var foreign = []string{"İı", "Öß", "Код", "表", "é", "€"}

// A Style is one way to spell. It spells the same text alike each time, so two servers can get the same statements.
type Style struct {
	Seed uint64
	// Names are the words that get letters outside ASCII, wherever they stand: also in constants and in bodies of functions.
	Names []string
}

func (s Style) random(subject string) *rand.Rand {
	hash := fnv.New64a()
	hash.Write([]byte(subject))
	return rand.New(rand.NewPCG(s.Seed, hash.Sum64()))
}

// Suffix returns what to append to a new name. For two names in three, these are letters outside ASCII.
func (s Style) Suffix(name string) string {
	r := s.random(name)
	if r.IntN(3) == 0 {
		return ""
	}
	return foreign[r.IntN(len(foreign))]
}

const wordPattern = `[A-Za-z_[:^ascii:]][\w[:^ascii:]]*`

var (
	word      = regexp.MustCompile(wordPattern)
	dollarTag = regexp.MustCompile(`^\$(?:` + wordPattern + `)?\$`)
	verbatim  = regexp.MustCompile(`^(?s:[Ee]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/)`)
	bareWord  = regexp.MustCompile(`^[\w[:^ascii:]][\w$[:^ascii:]]*`)
)

// Respell returns statements with the style's names, and with a drawn letter case and drawn tags of dollar quotes.
func (s Style) Respell(sql string) string {
	r := s.random(sql)
	sql = word.ReplaceAllStringFunc(sql, func(w string) string {
		if !slices.Contains(s.Names, w) {
			return w
		}
		return s.Suffix("before "+w) + w + s.Suffix(w)
	})
	capitals := r.IntN(4) // out of three letters
	var out strings.Builder
	for sql != "" {
		if text := verbatim.FindString(sql); text != "" {
			out.WriteString(text)
			sql = sql[len(text):]
		} else if tag := dollarTag.FindString(sql); tag != "" && strings.Contains(sql[len(tag):], tag) {
			var body string
			body, sql, _ = strings.Cut(sql[len(tag):], tag)
			tag = "$" + s.Suffix(body) + tag[1:]
			out.WriteString(tag + body + tag)
		} else {
			length := max(1, len(bareWord.FindString(sql)))
			for _, c := range []byte(sql[:length]) {
				out.WriteByte(inCase(c, r.IntN(3) < capitals))
			}
			sql = sql[length:]
		}
	}
	return out.String()
}

// inCase changes only the letters of ASCII, which are those that PostgreSQL folds.
func inCase(c byte, capital bool) byte {
	switch {
	case capital && 'a' <= c && c <= 'z':
		return c - 'a' + 'A'
	case !capital && 'A' <= c && c <= 'Z':
		return c - 'A' + 'a'
	}
	return c
}
