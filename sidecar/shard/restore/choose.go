package restore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"quorate/backup"
	"quorate/backup/store"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
)

// marksWithin is how much of the archive beyond the cut is read for sequence marks. A mark may be
// chosen after the commit that it covers.
const marksWithin = time.Minute

// readBytes is how much of a log is read at a time.
const readBytes = 1 << 20

// history is what an archive holds after an image.
type history struct {
	image     backup.Image
	objects   []backup.LogObject // by position
	problems  []backup.Problem   // objects that are left out
	breaks    []backup.Break
	abandoned error // see backup.Notes.Abandoned
	read      func(group paxosgroup.GroupID, from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error)
}

// group returns one of the logs.
func (h *history) group(group paxosgroup.GroupID) backup.GroupLog {
	return func(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
		return h.read(group, from, maxBytes)
	}
}

// shards returns the names of all logs.
func (h *history) shards() map[paxosgroup.GroupID]string {
	names := make(map[paxosgroup.GroupID]string)
	for _, l := range h.image.Logs {
		names[l.Group] = l.Shard
	}
	for _, o := range h.objects {
		for _, p := range o.Pieces {
			names[p.Group] = p.Shard
		}
	}
	return names
}

// Plan is what a restore does.
type Plan struct {
	Target     Target // with its slot, if it named a transaction
	Image      backup.Image
	Cut        backup.Cut // the last slot of each log
	Needs      backup.Cut // of the logs in which a transaction runs at the cut: the slot before its first piece
	Complete   time.Time  // up to which the archive was seen to hold every acknowledged commit; zero: not known
	Shards     map[paxosgroup.GroupID]string
	Placements []Placement // after the image and within the cut
	Notes      []string    // warnings

	marks    map[entry.Database][]entry.Mark // beyond the cut: the lowest and the highest of each sequence
	history  history
	log      *backup.Log
	mentions mentions

	// See readDatabases.
	imageRoles     []byte // the first database's globals.State
	imageDatabases []Database
	changes        []databaseChange
}

// Placement is an entry that says where a shard's commits are ordered.
type Placement struct {
	Log  paxosgroup.GroupID
	Slot paxosgroup.Slot
	entry.Placement
}

// awaited returns the log whose slot After must precede a placement in another.
func awaited(log paxosgroup.GroupID, p *entry.Placement) paxosgroup.GroupID {
	if log == backup.MainGroup {
		return paxosgroup.GroupID(p.Number)
	}
	return backup.MainGroup
}

// errImagePast: the image may hold commits that the target excludes.
var errImagePast = errors.New("the image is past the target")

// choose returns the cut for a target. It reads every entry up to there.
func choose(h history, t Target) (*Plan, error) {
	s := &survey{h: h, target: t, shards: h.shards(), logs: make(map[paxosgroup.GroupID]*surveyed), marks: make(map[sequenceName][2]int64)}
	from := h.image.Cut()
	for group := range s.shards {
		s.logs[group] = &surveyed{reach: from[group]}
	}
	if t.Kind == ImageOnly {
		return s.plan(), nil
	}
	if err := s.readRuns(); err != nil {
		return nil, err
	}
	if err := s.aim(); err != nil {
		return nil, err
	}
	if err := s.walk(); err != nil {
		return nil, err
	}
	if why := s.missed(); why != nil {
		return nil, &UnreachableError{Why: why, Nearest: s.nearest()}
	}
	notes, err := s.checkClocks()
	if err != nil {
		return nil, err
	}
	plan := s.plan()
	plan.Notes = append(plan.Notes, notes...)
	return plan, nil
}

// survey reads the logs side by side, in the order of the archive's objects.
type survey struct {
	h      history
	target Target
	shards map[paxosgroup.GroupID]string
	until  time.Time // later commits end a log that the target does not name; zero: none does

	logs       map[paxosgroup.GroupID]*surveyed
	placements []Placement
	marks      map[sequenceName][2]int64
	mentions   mentions
	complete   time.Time // every commit that was acknowledged before has been read

	datedLater paxosgroup.Slot // a commit that precedes the one which the target names, and is dated after it
}

type sequenceName struct {
	database     entry.Database
	schema, name string
}

// surveyed is one log in a survey.
type surveyed struct {
	reach  paxosgroup.Slot // read up to here
	broken error           // why the next slot cannot be read
	ended  bool            // the target excludes what follows end
	end    paxosgroup.Slot
	timed  timedEnd
	large  shardlog.Spans
	runs   shardlog.Runs
}

// aim finds out at which time the logs end, and whether the image precedes that.
func (s *survey) aim() error {
	t := &s.target
	if t.Kind == AtTime {
		s.until = t.Time
	}
	if t.pinned() {
		own := s.logs[t.group]
		switch {
		case own == nil:
			return fmt.Errorf("the archive has no shard %s", t.Shard)
		case own.reach > t.last():
			return errImagePast
		}
		own.ended, own.end = own.reach == t.last(), t.last()
		for group, l := range s.logs {
			if t.Alone && group != t.group {
				l.ended, l.end = true, l.reach
			}
		}
		if len(s.logs) > 1 && !t.Alone {
			if err := s.aimAtCommit(); err != nil {
				return err
			}
		}
	}
	if !s.until.IsZero() && s.h.image.Time.After(s.until) && (!t.pinned() || len(s.h.image.Logs) > 1) {
		return errImagePast
	}
	return nil
}

func (s *survey) aimAtCommit() error {
	t := &s.target
	if t.Slot <= s.logs[t.group].reach {
		return errImagePast // the log after an older image has its time
	}
	entries, err := s.read(t.group, t.Slot)
	if err != nil {
		if !lasting(err) {
			return err
		}
		s.target = Target{Kind: Tail}
		if err := s.walk(); err != nil {
			return err
		}
		return &UnreachableError{Why: err, Nearest: s.nearest()}
	}
	if s.until = backup.CommitTime(entries[0]); s.until.IsZero() {
		return fmt.Errorf("slot %d of shard %s is no commit, so it does not say where the other shards end: name one that paxosctl backup find prints, or use --time", t.Slot, s.shards[t.group])
	}
	if t.Kind == Before {
		s.until = s.until.Add(-time.Nanosecond)
	}
	return nil
}

var errEnd = errors.New("the archive ends")

// read returns at least one entry.
func (s *survey) read(group paxosgroup.GroupID, from paxosgroup.Slot) ([]paxosgroup.Delivered, error) {
	entries, err := s.h.read(group, from, readBytes)
	if err == nil && len(entries) == 0 {
		err = fmt.Errorf("%w before slot %d of shard %s", errEnd, from, s.shards[group])
	}
	return entries, err
}

// lasting reports whether an error is in the archive, and not on the way to it.
func lasting(err error) bool {
	_, gap := errors.AsType[*backup.GapError](err)
	return gap || slices.ContainsFunc([]error{errEnd, backup.ErrDamaged, backup.ErrForeign, backup.ErrFormat, store.ErrNotFound, store.ErrUnreadable}, func(kind error) bool { return errors.Is(err, kind) })
}

func (s *survey) walk() error {
	var reached time.Time // when the object was written with which the target was reached
	for _, o := range s.h.objects {
		if !reached.IsZero() && o.Written.Sub(reached) > marksWithin {
			return nil
		}
		whole := true
		for _, p := range o.Pieces {
			if err := s.advance(p.Group, p.Last); err != nil {
				return err
			}
			whole = whole && s.logs[p.Group].reach >= p.Last
		}
		if whole && o.Complete.After(s.complete) {
			s.complete = o.Complete
		}
		if reached.IsZero() && (s.target.Kind == AtTime || s.target.pinned()) && s.missed() == nil {
			reached = o.Written
		}
	}
	return nil
}

// advance reads a log up to a slot, or until it breaks off.
func (s *survey) advance(group paxosgroup.GroupID, to paxosgroup.Slot) error {
	l := s.logs[group]
	for l.broken == nil && l.reach < to {
		entries, err := s.read(group, l.reach+1)
		if err != nil && !lasting(err) {
			return err
		}
		l.broken = err
		for _, d := range entries[:min(len(entries), int(to-l.reach))] {
			if l.broken = s.take(group, l, d); l.broken != nil {
				break
			}
			l.reach = d.Slot
		}
	}
	return nil
}

// take looks at the next entry of a log. It returns an error if no restore may pass it.
func (s *survey) take(group paxosgroup.GroupID, l *surveyed, d paxosgroup.Delivered) error {
	for _, b := range s.h.breaks {
		if b.Replaced && b.Group == group && d.Slot > b.After && d.Slot <= b.Last {
			return errors.New(b.String())
		}
	}
	var p entry.Payload
	if d.Verdict == paxosgroup.Effective && d.Entry.Kind == paxosgroup.KindData {
		var err error
		if p, err = entry.Decode(d.Entry.Payload); err != nil {
			return fmt.Errorf("slot %d of shard %s: %w", d.Slot, s.shards[group], err)
		}
	}
	if d.Verdict == paxosgroup.Effective {
		l.runs.Learn(&d, &p)
	}
	if group == backup.MainGroup {
		s.mentions.learn(d.Slot, &p)
	}
	if p.Type == entry.TypeCommit && l.runs.Lacks(d.Slot, 0) {
		return fmt.Errorf("the archive lacks the beginning of the transaction in slot %d of shard %s", d.Slot, s.shards[group])
	}
	named := s.target.pinned() && group == s.target.group
	switch {
	case d.Verdict == paxosgroup.Effective && d.Entry.Kind == paxosgroup.KindOpening:
		l.large.Finish(d.Slot)
	case p.Type == entry.TypeFragment && p.Fragment == 1:
		l.large.Begin(d.Slot)
	case p.Type == entry.TypeTransaction || p.Type == entry.TypeCommit:
		l.large.Finish(d.Slot)
		switch at := p.Header.CommitTime; {
		case l.timed.slot != 0:
			l.timed.skip(d.Slot, at, s.until)
		case l.ended || s.until.IsZero():
		case named:
			if backup.Later(at, s.until) {
				s.datedLater = d.Slot
			}
		case at.After(s.until):
			l.ended, l.end, l.timed.slot, l.timed.at = true, d.Slot-1, d.Slot, at
		default:
			l.timed.lastKept = d.Slot
		}
	case p.Type == entry.TypePlacement:
		s.placements = append(s.placements, Placement{group, d.Slot, *p.Placement})
	case p.Type == entry.TypeMarks && l.ended:
		for _, m := range p.Marks {
			name := sequenceName{p.Header.Database, m.Schema, m.Name}
			span, seen := s.marks[name]
			if !seen {
				span = [2]int64{m.Value, m.Value}
			}
			s.marks[name] = [2]int64{min(span[0], m.Value), max(span[1], m.Value)}
		}
	}
	if named && d.Slot == l.end {
		l.ended = true
	}
	return nil
}

// needed returns the least cut that holds the slot that the target names.
func (s *survey) needed() backup.Cut {
	need := backup.Cut{}
	if !s.target.pinned() {
		return need
	}
	need[s.target.group] = s.target.last()
	for again := true; again; {
		again = false
		for _, p := range s.placements {
			if other := awaited(p.Log, &p.Placement); p.Slot <= need[p.Log] && need[other] < paxosgroup.Slot(p.After) {
				need[other], again = paxosgroup.Slot(p.After), true
			}
		}
	}
	return need
}

// missed returns why what was read so far does not reach the target; nil if it does.
func (s *survey) missed() error {
	if s.target.Kind == Tail {
		return nil
	}
	need, open := s.needed(), false
	timeIsCovered := !s.until.IsZero() && !s.complete.Before(s.until)
	for _, group := range slices.Sorted(maps.Keys(s.logs)) {
		l := s.logs[group]
		short := l.reach < need[group]
		switch {
		case l.broken != nil && (short || !l.ended && !timeIsCovered):
			return l.broken
		case short:
			return fmt.Errorf("%w with slot %d of shard %s", errEnd, l.reach, s.shards[group])
		}
		open = open || !l.ended
	}
	if s.target.Kind == Latest {
		for _, p := range s.h.problems {
			if len(s.h.objects) == 0 || p.Name > s.h.objects[len(s.h.objects)-1].Name {
				return fmt.Errorf("the archive goes on in %s: %w", p.Name, p.Err)
			}
		}
		return s.h.abandoned
	}
	switch {
	case !open || timeIsCovered:
		return nil
	case s.complete.IsZero():
		return errors.New("the archive does not say that it holds all commits up to then: run paxosctl backup now, or use --latest")
	}
	return fmt.Errorf("the archive holds all commits only up to %s: run paxosctl backup now, or use --latest", backup.FormatTime(s.complete))
}

// nearest returns the last target that was seen to be reachable.
func (s *survey) nearest() Target {
	switch {
	case len(s.logs) == 1:
		return Target{Kind: AtSlot, Slot: s.logs[backup.MainGroup].reach}
	case !s.complete.Before(s.h.image.Time):
		return Target{Kind: AtTime, Time: s.complete}
	}
	return Target{Kind: ImageOnly, Image: s.h.image.ID}
}

func (s *survey) plan() *Plan {
	plan := &Plan{Target: s.target, Image: s.h.image, Cut: s.needed(), Complete: s.complete, Shards: s.shards, history: s.h, mentions: s.mentions}
	cut := plan.Cut
	for group, l := range s.logs {
		if l.ended {
			cut[group] = max(cut[group], l.end)
		} else {
			cut[group] = l.reach
		}
	}
	for again := true; again; {
		again = false
		for _, p := range s.placements {
			if p.Slot <= cut[p.Log] && cut[awaited(p.Log, &p.Placement)] < paxosgroup.Slot(p.After) {
				cut[p.Log], again = p.Slot-1, true
				if s.target.Kind == Latest {
					plan.Notes = append(plan.Notes, fmt.Sprintf("shard %s ends with slot %d: the rest continues entries of another log that are not archived", s.shards[p.Log], p.Slot-1))
				}
			}
		}
		for group, l := range s.logs {
			if whole := l.large.Whole(cut[group]); s.target.Kind == Tail && whole < cut[group] {
				cut[group], again = whole, true
			}
		}
	}
	exists := s.h.image.Cut()
	for _, p := range s.placements {
		if p.Slot <= cut[p.Log] {
			plan.Placements = append(plan.Placements, p)
			if p.Step == entry.Made {
				exists[paxosgroup.GroupID(p.Number)] = 0
			}
		}
	}
	maps.DeleteFunc(cut, func(group paxosgroup.GroupID, slot paxosgroup.Slot) bool {
		_, made := exists[group]
		return !made || slot == 0
	})
	plan.Needs = backup.Cut{}
	for group, slot := range cut {
		if l := s.logs[group]; l != nil && l.runs.Needs(slot) < slot {
			plan.Needs[group] = l.runs.Needs(slot)
		}
	}
	plan.marks = make(map[entry.Database][]entry.Mark)
	for of, span := range s.marks {
		for _, value := range span {
			plan.marks[of.database] = append(plan.marks[of.database], entry.Mark{Schema: of.schema, Name: of.name, Value: value})
		}
	}
	return plan
}

// Describe returns a cut in words, such as "slot 4711".
func (p *Plan) Describe(cut backup.Cut) string {
	text := fmt.Sprint("slot ", cut[backup.MainGroup])
	if len(cut) > 4 {
		return fmt.Sprintf("%s of main, and %d other shards", text, len(cut)-1)
	}
	for _, group := range slices.Sorted(maps.Keys(cut)) {
		if group != backup.MainGroup {
			text += fmt.Sprintf(", %d of shard %s", cut[group], p.Shards[group])
		}
	}
	return text
}
