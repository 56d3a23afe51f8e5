package sqltext

import (
	"iter"
	"slices"
)

// tokens are those of a text. Indexes outside it give the zero token.
type tokens []token

func (ts tokens) at(i int) token {
	if i < 0 || i >= len(ts) {
		return token{}
	}
	return ts[i]
}

func (t token) is(text string) bool {
	return (t.kind == keyword || t.kind == symbol) && t.text == text
}

func (t token) identifier() bool { return t.kind == keyword || t.kind == quoted }

func (t token) isAny(texts ...string) bool {
	return (t.kind == keyword || t.kind == symbol) && slices.Contains(texts, t.text)
}

func (ts tokens) index(word string) int {
	return slices.IndexFunc(ts, func(t token) bool { return t.is(word) })
}

func (ts tokens) has(word string) bool { return ts.index(word) >= 0 }

// statements splits at semicolons. None of the parts is empty.
func (ts tokens) statements() (all []tokens) {
	for s := range ts.split(false) {
		all = append(all, s)
	}
	return all
}

// split yields the statements of a text. PL/pgSQL is split further, into its declarations, its simple statements, and the heads
// of its conditions and loops. The second value says that a part is a declaration.
func (ts tokens) split(plpgsql bool) iter.Seq2[tokens, bool] {
	return func(yield func(tokens, bool) bool) {
		from, cases, declares := 0, 0, false // cases counts the open CASE expressions
		for i := 0; i <= len(ts); i++ {
			switch t := ts.at(i); {
			case t.kind == none, t.is(";"),
				plpgsql && cases == 0 && t.isAny("declare", "begin", "then", "else", "loop") && !ts[from].isAny("select", "perform"):
				if i > from && !yield(ts[from:i], declares) {
					return
				}
				from, cases, declares = i+1, 0, t.is("declare") || declares && !t.is("begin")
			case t.is("case") && i > from:
				cases++
			case t.is("end") && cases > 0:
				cases--
			}
		}
	}
}

// closing returns the index of the token that closes the bracket at an index, or the last index. Any other token closes itself.
func (ts tokens) closing(open int) int { return min(open+int(ts[open].span), len(ts)-1) }

// arguments returns the arguments of the call that ts continues, without one that is cut off.
func (ts tokens) arguments() (all []tokens) {
	for from, i := 0, 0; i < len(ts) && !ts.at(from-1).is(")"); i = ts.closing(i) + 1 {
		if ts[i].isAny(",", ")") {
			all, from = append(all, ts[from:i]), i+1
		}
	}
	return all
}

// argument returns one of the arguments; nil: the call has no such one.
func (ts tokens) argument(n int) tokens {
	if all := ts.arguments(); n < len(all) {
		return all[n]
	}
	return nil
}

// constant returns the value of an expression that is a string constant, perhaps cast to text.
func (ts tokens) constant() (string, bool) {
	cast := len(ts) == 4 && ts[1].is(":") && ts[2].is(":") && (ts[3].is("text") || ts[3].is("varchar"))
	if t := ts.at(0); t.kind == literal && !t.escaped && (len(ts) == 1 || cast) {
		return t.text, true
	}
	return "", false
}

// parameter returns n for the expression $n, perhaps cast to text; otherwise 0.
func (ts tokens) parameter() (n int) {
	if last := len(ts) - 1; ts.at(last-2).is(":") && ts.at(last-1).is(":") && (ts[last].is("text") || ts[last].is("varchar")) {
		ts = ts[:last-2]
	}
	if !ts.at(0).is("$") || len(ts) > 6 {
		return 0
	}
	for _, t := range ts[1:] {
		if t.kind != symbol || !isDigit(t.text[0]) {
			return 0
		}
		n = 10*n + int(t.text[0]-'0')
	}
	return n
}

func (ts tokens) isTrue() bool { return len(ts) == 1 && ts[0].is("true") }
