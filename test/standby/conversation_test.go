package standby

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// conversation is a session with each side. After a difference the two are no longer alike, so it says nothing more.
type conversation struct {
	world          *world
	at             place
	random         *rand.Rand
	plain, quorate *session
	transcript     []string
	broken         bool

	left  []play   // These have probes.
	state []string // These statements have made the session's state.
}

// play is a kind with the names of its objects.
type play struct {
	kind
	number int
}

// spell gives a statement its names.
func (p play) spell(sql string) string {
	return strings.NewReplacer("@", fmt.Sprint("o", p.number), "#", fmt.Sprint(1_000_000+p.number)).Replace(sql)
}

func (w *world) converse(at place, schema string, random *rand.Rand) *conversation {
	extended := random.IntN(2) == 0
	return &conversation{world: w, at: at, random: rand.New(rand.NewPCG(random.Uint64(), 0)),
		plain:   &session{dsn: func() string { return w.pair.dsn(at) }, schema: schema, extended: extended},
		quorate: &session{dsn: func() string { return w.regions.dsn(at) }, schema: schema, extended: extended}}
}

func (c *conversation) close() {
	c.plain.close()
	c.quorate.close()
}

// say sends a statement to both sides, and reports whether they are still alike.
func (c *conversation) say(subject, sql string) bool {
	return !c.broken && c.compare(subject, sql, c.plain.run(sql), c.quorate.run(sql))
}

func (c *conversation) compare(subject, sql string, plain, quorate outcome) (alike bool) {
	f := familyOf(subject)
	v := f.judge(c.at, plain, quorate)
	c.world.tally.count(f, v, plain)
	if v == wrong {
		c.fail(subject, sql, plain, quorate)
	}
	c.transcript = append(c.transcript, sql)
	return v == same || v == ownValue
}

func (c *conversation) fail(subject, sql string, plain, quorate outcome) {
	c.broken = true
	c.world.tally.add(difference{subject: subject, at: c.at, sql: sql, plain: plain, quorate: quorate, before: slices.Clone(c.transcript)})
}

// sayAll stops at an exception, and reports whether there was none.
func (c *conversation) sayAll(p play, statements []string) bool {
	for _, sql := range statements {
		if sql = p.spell(sql); !c.say(p.name, sql) {
			c.rollBack()
			return false
		}
		if p.ofSession {
			c.state = append(c.state, sql)
		}
	}
	return true
}

func (c *conversation) rollBack() {
	for _, s := range []*session{c.plain, c.quorate} {
		if s.inTransaction() {
			s.run("ROLLBACK")
		}
	}
}

func (c *conversation) play(p play) {
	if c.sayAll(p, p.statements) && len(p.probes) > 0 {
		c.left = append(c.left, p)
	}
	c.rollBack() // An error in the midst of a query string leaves its transaction open.
}

// probe asks what a play has left.
func (c *conversation) probe(p play) {
	for _, sql := range p.probes {
		c.sayAll(p, []string{sql})
	}
}

// playMixed has probes and plays in a drawn order.
func (c *conversation) playMixed(probed, played []play) {
	for _, i := range c.random.Perm(len(probed) + len(played)) {
		if i < len(probed) {
			c.probe(probed[i])
		} else {
			c.play(played[i-len(probed)])
		}
	}
}

// lastWord is the statement after which the leader changes.
type lastWord struct {
	play
	sql            string // empty: the conversation has not come so far
	plain, quorate outcome
}

// approach plays a kind up to a drawn statement, mostly the last one. Only the primary gets that statement yet.
func (c *conversation) approach(p play) lastWord {
	last := len(p.statements) - 1
	if c.random.IntN(4) == 0 {
		last = c.random.IntN(len(p.statements))
	}
	if !c.sayAll(p, p.statements[:last]) || c.broken {
		return lastWord{}
	}
	sql := p.spell(p.statements[last])
	return lastWord{play: p, sql: sql, plain: c.plain.run(sql)}
}

// resume goes on after the change of leader, and reports whether Quorate has kept the session. The promoted standby never has.
func (c *conversation) resume(last lastWord) (kept bool) {
	open := c.plain.inTransaction()
	if last.sql != "" && c.compare(last.name, last.sql, last.plain, last.quorate) {
		c.left = append(c.left, last.play)
		if last.ofSession {
			c.state = append(c.state, last.sql)
		}
	}
	c.plain.close()
	if c.broken {
		return false
	}
	sql := map[bool]string{true: "COMMIT", false: "SELECT"}[open]
	answer := c.quorate.run(sql)
	switch {
	case strings.HasPrefix(answer.code, "08") || strings.HasPrefix(answer.code, "57P"):
		c.transcript, c.state = append(c.transcript, "-- the leader changes, and the session ends"), nil
		c.quorate.close()
		return false
	case answer.code != "" || answer.text == "COMMIT":
		c.fail(last.name, sql, outcome{code: lost, text: "the session has ended"}, answer)
		return false
	}
	c.transcript = append(c.transcript, "-- the leader changes, and the session goes on")
	for _, sql := range c.state {
		c.plain.run(sql)
	}
	return true
}
