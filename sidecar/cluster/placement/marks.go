package placement

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// Marks is what a region knows about the marks of the sequences that it leads. The zero value
// stands for a region that has led none.
type Marks struct {
	// Tracker is nil while no shard is led. It is replaced whenever a sequence changes logs, so a
	// sample whose tracker is still this one has put each mark in the right log.
	Tracker *sequence.Tracker

	released map[paxosgroup.GroupID]paxosgroup.Ballot // see Release
	leaving  departure                                // see ReleaseSchemas
}

// forget drops what the tracker knows of the sequences in some schemas, because they change
// logs. If this region marks them again, it begins with their present values.
func (m *Marks) forget(schemas []string) {
	if m.Tracker != nil {
		m.Tracker = m.Tracker.Without(func(schema string) bool { return slices.Contains(schemas, schema) })
	}
}

// Release treats a shard's sequences as led elsewhere for the rest of a term, because the shard
// is about to leave that log. The gate does not stop nextval, and a mark behind the entry that
// moves the shard would reach the next writer too late, and set its sequence back. The zero term
// takes a release back.
func (d Directory[S]) Release(s S, term paxosgroup.Ballot) {
	if d.Marks.released == nil {
		d.Marks.released = make(map[paxosgroup.GroupID]paxosgroup.Ballot)
	}
	v := s.View()
	d.Marks.released[v.Group] = term
	d.Marks.forget(v.Schemas)
}

// released reports whether Release holds for the shard. That ends with the term, because the
// next one knows whether the shard has left.
func (d Directory[S]) released(s S) bool {
	log := s
	if !d.Apart(s) {
		log = d.main()
	}
	term := d.Marks.released[s.View().Group]
	return !term.IsZero() && term == log.View().Proposing
}

// Tenure is a shard that this region leads, and in which term.
type Tenure[S Shard] struct {
	Log  S
	Term paxosgroup.Ballot
}

// Tenures lists the logs that this region leads.
func (d Directory[S]) Tenures() []Tenure[S] {
	var led []Tenure[S]
	for _, s := range d.Running {
		if term := s.View().Proposing; !term.IsZero() && d.Apart(s) {
			led = append(led, Tenure[S]{s, term})
		}
	}
	return led
}

// Held reports whether this region still leads all of them.
func Held[S Shard](led []Tenure[S]) bool {
	return !slices.ContainsFunc(led, func(t Tenure[S]) bool { return t.Log.View().Proposing != t.Term })
}

// LeadsOnly reports whether this region leads exactly these logs, and can commit in no other one. A log
// that it has led before, and in which it has not settled, may take its commits again at any moment.
func (d Directory[S]) LeadsOnly(led []Tenure[S]) bool {
	return slices.Equal(led, d.Tenures()) && !slices.ContainsFunc(d.Running, func(s S) bool { return !among(led, s) && !s.View().Settled })
}

func among[S Shard](led []Tenure[S], s S) bool {
	return slices.ContainsFunc(led, func(t Tenure[S]) bool { return t.Log == s })
}

// Scope says what a sample does about each sequence: mark it, or end the sessions that draw
// from it. All of it is from one moment.
type Scope[S Shard] struct {
	Tracker   *sequence.Tracker
	Led       []Tenure[S]
	Elsewhere sequence.Schemas // whose sequences other regions lead,
	Follows   bool             // if there are any
	Partial   bool             // a shard that is neither led nor settled is in neither, so the sample covers no position
}

// Scope returns the present one.
func (d Directory[S]) Scope() Scope[S] {
	sc := Scope[S]{Tracker: d.Marks.Tracker, Led: d.Tenures()}
	sc.Elsewhere, sc.Follows = d.ledElsewhere(sc.Led)
	sc.Partial = slices.ContainsFunc(d.Running, func(s S) bool {
		v := s.View()
		return d.Apart(s) && !v.Settled && v.Proposing.IsZero()
	})
	return sc
}

// Same reports whether both scopes mark the same sequences in the same terms.
func (sc Scope[S]) Same(other Scope[S]) bool {
	return sc.Tracker == other.Tracker && slices.Equal(sc.Led, other.Led)
}

// Within reports whether a scope is still the present one.
func (d Directory[S]) Within(sc Scope[S]) bool {
	return sc.Same(Scope[S]{Tracker: d.Marks.Tracker, Led: d.Tenures()})
}

// ledElsewhere selects the schemas of the shards that other regions lead, if there are any.
// Beside a shard that this region leads, one that is not settled does not count: its next
// term may be this region's again.
func (d Directory[S]) ledElsewhere(led []Tenure[S]) (elsewhere sequence.Schemas, some bool) {
	leads := func(s S) bool { return len(led) > 0 && !s.View().Settled || among(led, s) }
	main := leads(d.main())
	for _, s := range d.Known[1:] {
		switch v := s.View(); {
		case d.released(s):
			if main {
				elsewhere.Only = append(elsewhere.Only, v.Schemas...)
			}
		case !v.Placed.Apart:
		case main && !leads(s):
			elsewhere.Only = append(elsewhere.Only, v.Schemas...)
		case !main && leads(s):
			elsewhere.Except = append(elsewhere.Except, v.own()...)
		}
	}
	if main {
		elsewhere.Only = append(elsewhere.Only, d.inTransit()...)
	}
	return elsewhere, !main || len(elsewhere.Only) > 0
}

// SampleOf leaves in a sample the sequences of the logs that this region leads.
func (d Directory[S]) SampleOf(sample sequence.Sample, led []Tenure[S]) sequence.Sample {
	if len(d.Known) > 1 {
		released := d.inTransit()
		for _, s := range d.Known[1:] {
			if d.released(s) {
				released = append(released, s.View().Schemas...)
			}
		}
		sample.States = slices.DeleteFunc(slices.Clone(sample.States), func(st sequence.State) bool {
			return slices.Contains(released, st.Schema) || !among(led, d.LogOf(st.Schema))
		})
	}
	return sample
}

// MarksByLog groups marks by the log of their sequence.
func (d Directory[S]) MarksByLog(marks []entry.Mark) map[S][]entry.Mark {
	if len(marks) == 0 {
		return nil
	}
	byLog := make(map[S][]entry.Mark)
	for _, m := range marks {
		log := d.LogOf(m.Schema)
		byLog[log] = append(byLog[log], m)
	}
	return byLog
}

// SequencesOf selects the sequences whose marks are in the log of s. Those of schemas that are on their way are in none.
func (d Directory[S]) SequencesOf(s S) sequence.Schemas {
	if s != d.main() {
		if schemas := s.View().own(); len(schemas) > 0 {
			return sequence.Schemas{Only: schemas}
		}
		return sequence.Schemas{Only: []string{""}} // it was dropped, and an empty list would select all
	}
	var others []string
	for _, s := range d.Known[1:] {
		if v := s.View(); v.Placed.Apart {
			others = append(others, v.Schemas...)
		}
	}
	return sequence.Schemas{Except: others}
}

// SequencesToFold selects those that main's leader takes over when it folds a shard: also the ones on their way.
func (d Directory[S]) SequencesToFold(s S) sequence.Schemas {
	return sequence.Schemas{Only: s.View().Schemas}
}

// LastMarks returns the upper bounds of the sequence values that this region may have handed out while it led the
// log of s. A region that has just stopped leading raises its sequences to them, as the others have, and then calls EndTenure.
func (d Directory[S]) LastMarks(s S) []entry.Mark {
	if d.Marks.Tracker == nil {
		return nil
	}
	return slices.DeleteFunc(d.Marks.Tracker.Marks(), func(m entry.Mark) bool { return d.LogOf(m.Schema) != s })
}

// EndTenure forgets the marks of a log, because later ones come from other regions. resuming
// says that some shard is about to lead again, and so needs the tracker.
func (d Directory[S]) EndTenure(s S, resuming bool) {
	m := d.Marks
	if m.Tracker == nil {
		return
	}
	m.Tracker = m.Tracker.Without(func(schema string) bool { return d.LogOf(schema) == s })
	if len(d.Tenures()) == 0 && !resuming && len(m.Tracker.Marks()) == 0 {
		m.Tracker = nil
	}
}
