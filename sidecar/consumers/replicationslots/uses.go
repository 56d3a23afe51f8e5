package replicationslots

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"quorate/paxosgroup"
)

const (
	// slotsMax bounds the slots of a cluster, temporary ones included.
	slotsMax = 256
	// advanceAfter is how many entries a consumer must pass for a record, if none of them is a transaction.
	// Otherwise each record would cause a keepalive, a confirmation, and the next record.
	advanceAfter = 1000
)

// use is what only the leader knows of a slot.
type use struct {
	slot      Slot // with what its consumer has confirmed
	temporary bool
	creating  bool
	holder    *consumer     // nil: none. A temporary slot has one for life
	released  chan struct{} // closed when holder lets go
	// lastTransaction is the number of the newest transaction that was read for the consumer.
	lastTransaction uint64
}

// uses says who uses which slot, by name.
type uses struct {
	mu  sync.Mutex
	all map[string]*use
}

// lookUp returns the use of a slot, brought up to date with the registry; nil if there is no such slot.
// The caller holds mu.
func (us *uses) lookUp(r *registry, name string) *use {
	u := us.all[name]
	if u != nil && (u.temporary || u.creating || u.slot.Created > r.Through) {
		return u
	}
	recorded, ok := r.Slots[name]
	switch {
	case !ok:
		delete(us.all, name)
		return nil
	case u == nil || u.slot.Created != recorded.Created:
		u = &use{slot: recorded}
		us.all[name] = u
	case recorded.Lost || recorded.Confirmed.number() > u.slot.Confirmed.number(): // another region has led
		u.slot = recorded
	}
	return u
}

// list returns copies of all uses, ordered by name.
func (us *uses) list(r *registry) (list []use) {
	us.mu.Lock()
	defer us.mu.Unlock()
	return us.listLocked(r)
}

func (us *uses) listLocked(r *registry) (list []use) {
	names := slices.AppendSeq(slices.Collect(maps.Keys(us.all)), maps.Keys(r.Slots))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if u := us.lookUp(r, name); u != nil {
			list = append(list, *u)
		}
	}
	return list
}

// reserve takes the name of a slot that a consumer is about to create.
func (us *uses) reserve(r *registry, c *consumer, slot Slot, temporary bool) (*use, error) {
	us.mu.Lock()
	defer us.mu.Unlock()
	if us.lookUp(r, slot.Name) != nil {
		return nil, refuse(codeDuplicate, "", "replication slot %q already exists", slot.Name)
	}
	if len(us.listLocked(r)) >= slotsMax {
		return nil, refuse(codeLimit, "Drop one: paxosctl slot list names them.", "all %d replication slots of the cluster are in use", slotsMax)
	}
	u := &use{slot: slot, temporary: temporary, creating: true, holder: c, released: make(chan struct{})}
	us.all[slot.Name] = u
	return u, nil
}

// inUseError says who holds a slot.
type inUseError struct {
	error
	holder   *consumer
	released <-chan struct{}
}

func (e *inUseError) Unwrap() error { return e.error }

// acquire gives a slot to one consumer, until release.
func (us *uses) acquire(r *registry, c *consumer, name string) (*use, Slot, error) {
	us.mu.Lock()
	defer us.mu.Unlock()
	u := us.lookUp(r, name)
	switch {
	case u == nil:
		return nil, Slot{}, refuse(codeUndefined, "", "replication slot %q does not exist", name)
	case !c.operator && c.role != u.slot.Role:
		return nil, Slot{}, refuse(codeNoPrivilege, "", "replication slot %q belongs to role %q", name, u.slot.Role)
	case u.holder == nil:
		u.holder, u.released = c, make(chan struct{})
	case u.holder != c:
		return nil, Slot{}, &inUseError{refuse(codeInUse, "", "replication slot %q is active for PID %d", name, u.holder.process), u.holder, u.released}
	}
	return u, u.slot, nil
}

// release lets another consumer have a slot, unless that is temporary.
func (us *uses) release(u *use) {
	us.update(func() {
		if !u.temporary {
			u.letGo()
		}
	})
}

func (u *use) letGo() {
	if u.holder != nil {
		u.holder = nil
		close(u.released)
	}
}

// forget removes a temporary slot, or the reservation of one that was not created.
func (us *uses) forget(u *use) {
	us.update(func() {
		if u.letGo(); us.all[u.slot.Name] == u {
			delete(us.all, u.slot.Name)
		}
	})
}

// leave removes the temporary slots of a consumer whose session has ended.
func (us *uses) leave(c *consumer) {
	us.update(func() {
		for name, u := range us.all {
			if u.temporary && u.holder == c {
				u.letGo()
				delete(us.all, name)
			}
		}
	})
}

func (us *uses) update(change func()) {
	us.mu.Lock()
	defer us.mu.Unlock()
	change()
}

// due returns what is worth a record of the progress since the recorded one; ok is false if nothing is.
func (u *use) due(recorded *Slot) (a advance, ok bool) {
	from, to := recorded.Confirmed.number(), u.slot.Confirmed.number()
	passes := to > from && (u.lastTransaction > from || to-from >= advanceAfter || recorded.Confirmed.Apart != u.slot.Confirmed.Apart)
	if u.temporary || u.creating || recorded.Lost || !passes && slices.Equal(recorded.Publications, u.slot.Publications) {
		return a, false
	}
	a = advance{*recorded.id(), u.slot.progress}
	if bytes.Equal(a.Facts, recorded.Facts) {
		a.Facts = nil
	}
	return a, true
}

// created records that a slot exists, since a slot of main's log unless it is temporary.
func (us *uses) created(u *use, slot Slot, at paxosgroup.Slot) {
	slot.Created = at
	us.update(func() { u.slot, u.creating = slot, false })
	us.release(u)
}
