package recovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/operator/recovery/recoverypb"
)

func (r *Region) checkCluster(t *recoverypb.Target) (state, Log, error) {
	s, log := r.now()
	if log == nil || s.Phase == switching || s.Phase == rejoining || r.apart && s.Phase == running {
		return s, nil, errStarting
	}
	switch id, _ := r.cfg.Member.Current(); {
	case s.Phase == retired:
		return s, nil, errors.New("it has retired, because the cluster was recovered without it")
	case id.ClusterID != t.GetClusterId():
		return s, nil, fmt.Errorf("it belongs to cluster %s, not %s", idText(id.ClusterID), idText(t.GetClusterId()))
	}
	return s, log, nil
}

var errTakenOver = errors.New("another paxosctl recover has taken over")

// step calls do if the attempt is the one that froze this region last.
func (r *Region) step(t *recoverypb.Target, do func(state, Log) error) error {
	r.working.Lock()
	defer r.working.Unlock()
	defer r.noteStep()
	s, log, err := r.checkCluster(t)
	switch {
	case err != nil:
		return err
	case s.Phase == running || s.Attempt != t.GetAttempt():
		return errTakenOver
	case !r.apart:
		return errStarting
	}
	return do(s, log)
}

func (r *Region) freeze(req *recoverypb.FreezeRequest) error { return r.freezeAs(req, false) }

// freezeAs is freeze. unattended says that this region begins the attempt.
func (r *Region) freezeAs(req *recoverypb.FreezeRequest, unattended bool) error {
	r.working.Lock()
	defer r.working.Unlock()
	defer r.noteStep()
	s, _, err := r.checkCluster(req.Target)
	switch {
	case err != nil:
		return err
	case unattended && s.Phase != running:
		return errTakenOver
	case len(req.Lost) == 0 && req.FromDatabase == "" || slices.Contains(req.Lost, r.cfg.Region.Region):
		return fmt.Errorf("it cannot survive the loss of %q", req.Lost)
	case slices.ContainsFunc(s.Lost, func(name string) bool { return !slices.Contains(req.Lost, name) }):
		return fmt.Errorf("it is frozen for the loss of %s: call at least these lost, or run paxosctl recover cancel", strings.Join(s.Lost, ", "))
	}
	r.dropDraft()
	if s.Phase == running {
		s.Phase = frozen
	}
	for _, name := range req.Lost {
		if s.Phase == prepared && !slices.Contains(s.Lost, name) {
			s.MaySwitch = append(slices.Clip(s.MaySwitch), name)
		}
	}
	s.Unattended = unattended || s.Unattended && s.Attempt == req.Target.Attempt
	s.ClusterID, s.Attempt, s.Lost, s.FromDatabase = req.Target.ClusterId, req.Target.Attempt, req.Lost, req.FromDatabase
	if err := r.set(s); err != nil {
		return err
	}
	if !r.apart {
		r.cfg.Logger.Warn("recovery: frozen", "lost", req.Lost, "from_database", req.FromDatabase)
		r.cfg.Restart()
	}
	return nil
}

// dropDraft gives up new logs that are not complete. The caller holds working.
func (r *Region) dropDraft() {
	if r.draft == nil {
		return
	}
	r.draft.log.Close()
	r.draft = nil
	if err := removeNewLog(r.cfg.Region.Log); err != nil {
		r.cfg.Logger.Warn("cannot remove an incomplete copy of the log", "err", err)
	}
}

func (r *Region) prepare(ctx context.Context, req *recoverypb.PrepareRequest) (*recoverypb.PrepareReply, error) {
	var d decision
	if err := json.Unmarshal(req.Decision, &d); err != nil {
		return nil, fmt.Errorf("decode the plan: %w", err)
	}
	if d.Plan == nil || slices.Contains(d.Plan.Shards, nil) || d.Plan.Shard(merge.Main) == nil || d.Members.Validate() != nil || d.ClusterID == 0 {
		return nil, errors.New("the plan is incomplete: use the paxosctl of this sidecar's version")
	}
	reply := &recoverypb.PrepareReply{Next: map[uint32]uint64{}}
	return reply, r.step(req.Target, func(s state, log Log) error {
		r.dropDraft()
		if s.Phase == prepared {
			s.Phase, s.Abandoned, s.Next = frozen, append(s.Abandoned, s.Next.ClusterID), nil
			if err := r.set(s); err != nil {
				return err
			}
		}
		id, _ := r.cfg.Member.Current()
		next, err := nextIdentity(id, r.cfg.Database != nil, &d, s.Abandoned)
		if err != nil {
			return err
		}
		if r.draft, err = newDraft(ctx, r.cfg.Region.Log, log, &d, next); err != nil {
			return errors.Join(err, removeNewLog(r.cfg.Region.Log))
		}
		for g, w := range r.draft.writers {
			reply.Next[uint32(g)] = uint64(w.Next())
		}
		return nil
	})
}

var errNoDraft = errors.New("its sidecar was restarted while it wrote the new log")

// batchBytesMax bounds the entries of one Append: the largest entry, or the most that is undecided.
const batchBytesMax = 4 * entry.BodyBytesMax

func (r *Region) append(req *recoverypb.AppendRequest) error {
	return r.step(req.Target, func(state, Log) error {
		if r.draft == nil {
			return errNoDraft
		}
		w := r.draft.writers[paxosgroup.GroupID(req.Group)]
		if w == nil || len(r.draft.partial) > batchBytesMax {
			return fmt.Errorf("group %d has no new log, or is given too much at once", req.Group)
		}
		if r.draft.partial = append(r.draft.partial, req.Entries...); req.Last == 0 {
			return nil
		}
		entries, err := decodeEntries(r.draft.partial, w.Next(), paxosgroup.Slot(req.Last))
		if r.draft.partial = nil; err == nil {
			err = w.Append(entries)
		}
		if err != nil {
			r.dropDraft()
		}
		return err
	})
}

func (r *Region) seal(t *recoverypb.Target) error {
	return r.step(t, func(s state, _ Log) error {
		w := r.draft
		if r.draft = nil; w == nil {
			return errNoDraft
		}
		if err := w.seal(r.cfg.Region.Log); err != nil {
			return errors.Join(err, removeNewLog(r.cfg.Region.Log))
		}
		s.Phase, s.Next = prepared, w.next
		return r.set(s)
	})
}

func (r *Region) switchTo(t *recoverypb.Target) error {
	return r.step(t, func(s state, _ Log) error {
		if s.Phase != prepared {
			return errors.New("it has no new log")
		}
		return r.switchOver(s)
	})
}

func (r *Region) cancel(t *recoverypb.Target) error {
	return r.step(t, func(state, Log) error { return r.thaw() })
}

// thaw has the region go on with its old logs. The caller holds working.
func (r *Region) thaw() error {
	r.dropDraft()
	if err := r.set(state{}); err != nil {
		return err
	}
	defer r.cfg.Restart()
	r.cfg.Logger.Warn("recovery: cancelled")
	return removeNewLog(r.cfg.Region.Log)
}

func (r *Region) read(req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
	r.working.Lock()
	defer r.working.Unlock()
	_, log, err := r.checkCluster(req.Target)
	if err != nil {
		return nil, err
	}
	entries, err := log.Group(paxosgroup.GroupID(req.Group)).Chosen(paxosgroup.Slot(req.First), paxosgroup.Slot(req.Last), partBytes)
	if err != nil {
		return nil, err
	}
	return &recoverypb.ReadReply{Entries: encodeEntries(entries), Last: req.First - 1 + uint64(len(entries))}, nil
}

// partBytes is well below gRPC's limit for a request.
const partBytes = 1 << 20

func encodeEntries(entries []paxosgroup.SlotEntry) []byte {
	all := make([]paxosgroup.Delivered, len(entries))
	for i, e := range entries {
		all[i] = paxosgroup.Delivered{Slot: e.Slot, Entry: e.Entry}
	}
	return backup.AppendEntries(nil, all)
}

func decodeEntries(encoded []byte, first, last paxosgroup.Slot) ([]paxosgroup.SlotEntry, error) {
	all, rest, err := backup.DecodeEntries(encoded, first-1, last)
	if err == nil && len(rest) > 0 {
		err = fmt.Errorf("more entries are given than fit between slots %d and %d", first, last)
	}
	return withoutVerdicts(all), err
}

func withoutVerdicts(all []paxosgroup.Delivered) []paxosgroup.SlotEntry {
	entries := make([]paxosgroup.SlotEntry, len(all))
	for i, d := range all {
		entries[i] = paxosgroup.SlotEntry{Slot: d.Slot, Entry: d.Entry}
	}
	return entries
}
