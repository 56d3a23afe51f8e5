package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/operator/recovery/merge"
)

// storeHolder is no valid name of a region.
const storeHolder = "the backup store"

// addStore adds the entries of the archive that the survivors lack: those beyond their chosen prefix,
// and those between a database and the other logs. Only these are decrypted. Entries of another
// history than the survivors' are refused.
func (c *Coordinator) addStore(ctx context.Context, p *plan, reports []*report) error {
	archive, err := c.OpenStore(p.summary.Store, p.summary.ClusterID)
	if err != nil {
		return err
	}
	after := backup.Cut{}
	for _, s := range p.Plan.Shards {
		after[s.Group] = s.Chosen
		for _, h := range p.holders {
			var chosen paxosgroup.Slot
			if l := h.Logs[s.Group]; l != nil {
				chosen = l.Chosen
			}
			if h.Database && chosen < s.Start.Slot {
				after[s.Group] = min(after[s.Group], chosen)
			}
		}
	}
	if p.archive, err = archive.Log(ctx, after); err != nil {
		return err
	}
	if len(p.archive.Problems) > 0 {
		p.summary.Warnings = append(p.summary.Warnings, fmt.Sprintf("%d objects in the store cannot be used, such as %s", len(p.archive.Problems), p.archive.Problems[0]))
	}
	for _, r := range reports {
		for g, link := range r.Links {
			p.archive.ContinueLog(r.Name, g, r.Logs[g].Chosen, link)
		}
	}
	holder := merge.Holder{Name: storeHolder, Logs: map[paxosgroup.GroupID]*merge.Log{}}
	reach, _ := p.archive.Reach(after)
	for g, name := range p.archive.Shards() {
		if p.Shards[g] = name; reach[g] <= after[g] {
			continue
		}
		base, err := p.archive.BaseAt(ctx, g, after[g])
		if err != nil {
			return err
		}
		holder.Logs[g], err = new(merge.Scanner).Scan(paxosgroup.Restored{Base: base, Chosen: reach[g]}, archived(p.archive.Group(ctx, g)))
		if parted, ok := errors.AsType[*backup.HistoriesError](err); ok && slices.Contains(namesOf(reports), parted.Other) {
			return fmt.Errorf("it holds another history than region %s, as after the cluster's disks were set back: shard %s differs at slot %d or earlier", parted.Other, name, parted.Slot)
		}
		if err != nil {
			return err
		}
	}
	// A survivor may lag behind the slot at which the histories part, or state no links.
	if len(holder.Logs) > 0 {
		notes, _, err := archive.Notes(ctx)
		if err = cmp.Or(err, notes.Abandoned(p.archive)); err != nil {
			return err
		}
	}
	for _, gap := range p.archive.Gaps(after) {
		if s := p.Plan.Shard(gap.Group); s == nil || p.archive.End()[gap.Group] > s.Keep {
			p.summary.Warnings = append(p.summary.Warnings, fmt.Sprintf("%s, and has later ones that cannot be kept: quorate restore --latest may lose less", gap))
		}
	}
	p.holders = append(p.holders, holder)
	return nil
}

// warnOfSuccessors looks for another group of survivors that has gone on already. Each group calls
// the other lost and never dials it, so only the store can tell.
func (p *plan) warnOfSuccessors(ctx context.Context) {
	if p.archive == nil {
		return
	}
	ids, err := p.archive.Successors(ctx)
	if err != nil {
		p.summary.Warnings = append(p.summary.Warnings, fmt.Sprintf("the store cannot tell whether other regions have recovered already: %v", err))
	}
	for _, id := range ids {
		p.summary.Warnings = append(p.summary.Warnings, fmt.Sprintf(
			"WARNING: the store has a later image of a cluster of this name, with id %s. If other regions have recovered already, do not apply: both clusters would take writes for good", id))
	}
}

func archived(log backup.GroupLog) storage {
	return func(from, to paxosgroup.Slot, maxBytes int) ([]paxosgroup.SlotEntry, error) {
		all, err := log.Read(from, maxBytes)
		return withoutVerdicts(all[:min(uint64(len(all)), uint64(to-from+1))]), err
	}
}

// fromStore counts the slots that stay, and that only the store knows to be chosen.
func (p *plan) fromStore(s *merge.Shard) uint64 {
	var known paxosgroup.Slot
	for _, h := range p.holders {
		if l := h.Logs[s.Group]; l != nil && h.Name != storeHolder {
			known = max(known, l.Chosen)
		}
	}
	return uint64(max(min(s.Chosen, s.Keep), known) - known)
}
