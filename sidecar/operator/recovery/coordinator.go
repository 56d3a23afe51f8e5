package recovery

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/operator/recovery/recoverypb"
)

// Coordinator takes the survivors through a recovery, by way of one of them. It keeps nothing, so it
// can end at any moment.
type Coordinator struct {
	Conn *grpc.ClientConn // to listen.admin of a survivor
	// OpenStore opens a cluster's archive in the store that its regions name.
	OpenStore func(store, clusterID string) (*backup.Archive, error)
	// Say reports a step that is done.
	Say func(step string)

	from string // Options.FromDatabase of the present call
}

const (
	// answerPatience is how long a region may be unavailable before it counts as silent, and
	// restartPatience how long one may take that starts again, and reads its log.
	answerPatience  = 5 * time.Second
	restartPatience = 2 * time.Minute
	retryEvery      = 25 * time.Millisecond
)

func (c *Coordinator) client() recoverypb.RecoveryClient { return recoverypb.NewRecoveryClient(c.Conn) }

// retry repeats a call for as long as the region, or the one that passes the call on, may be starting.
func (c *Coordinator) retry(ctx context.Context, patience time.Duration, call func() error) error {
	for until := time.Now().Add(patience); ; {
		err := call()
		switch status.Code(err) {
		case codes.Unavailable:
		case codes.Canceled, codes.Internal, codes.Unknown: // a sidecar has stopped during the call
		case codes.Unimplemented: // one that starts tells only who it is
		default:
			return err
		}
		if time.Now().After(until) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(retryEvery):
			c.Conn.ResetConnectBackoff()
		}
	}
}

// inRegion words the error of a call.
func inRegion(name string, err error) error {
	if err == nil {
		return nil
	}
	if status.Code(err) == codes.Unimplemented {
		return fmt.Errorf("region %s has not joined the cluster: stop its sidecar, and call it lost", name)
	}
	return fmt.Errorf("region %s: %s", name, status.Convert(err).Message())
}

func (c *Coordinator) survey(ctx context.Context, name string, logs bool, lost []string) (*report, error) {
	req := &recoverypb.SurveyRequest{Target: &recoverypb.Target{To: name}, Logs: logs, Lost: lost, FromDatabase: c.from}
	reply, err := c.client().Survey(ctx, req, grpc.MaxCallRecvMsgSize(replyBytesMax))
	if err != nil {
		return nil, err
	}
	rep := &report{}
	return rep, json.Unmarshal(reply.Report, rep)
}

// await returns a region's first report that passes a test.
func (c *Coordinator) await(ctx context.Context, name string, patience time.Duration, logs bool, lost []string, ready func(*report) bool) (rep *report, err error) {
	err = c.retry(ctx, patience, func() (err error) {
		if rep, err = c.survey(ctx, name, logs, lost); err == nil && ready != nil && !ready(rep) {
			return status.Error(codes.Unavailable, "it has not got further")
		}
		return err
	})
	return rep, err
}

// inEach calls do for all regions at once.
func inEach(ctx context.Context, names []string, do func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for i, name := range names {
		g.Go(func() error { return inRegion(name, do(ctx, i)) })
	}
	return g.Wait()
}

// gather asks every member that is not called lost. The regions' logs say who the members are. Each
// waits in vain for the lost regions, so those that are expected are asked at once.
func (c *Coordinator) gather(ctx context.Context, expected, lost []string) ([]*report, error) {
	own, err := c.await(ctx, "", answerPatience, false, nil, nil)
	if err != nil {
		return nil, fmt.Errorf("ask the sidecar at %s: %s", c.Conn.Target(), status.Convert(err).Message())
	}
	if slices.Contains(lost, own.Name) {
		return nil, errAnswers([]string{own.Name})
	}
	if !slices.Contains(expected, own.Name) {
		expected = []string{own.Name}
	}
	return c.gatherFrom(ctx, expected, lost, lost, silentInRecovery)
}

// gatherFor asks the regions that take part in a recovery with these options.
func (c *Coordinator) gatherFor(ctx context.Context, o Options, expected []string) ([]*report, error) {
	if c.from = o.FromDatabase; o.FromDatabase != "" && len(o.Lost) == 0 {
		return c.gatherPresent(ctx)
	}
	return c.gather(ctx, expected, o.Lost)
}

// What to do about a survivor that does not answer.
const (
	silentInRecovery = "Every region that is not lost must take part: start its sidecar, or plan with it in --lost"
	silentInCancel   = "It may have switched already, so the recovery cannot be taken back without it: start its sidecar. If it is lost too, run paxosctl recover plan and apply again"
)

// gatherFrom begins with some survivors. Each tries whether the regions in probed answer.
func (c *Coordinator) gatherFrom(ctx context.Context, survivors, lost, probed []string, ifSilent string) ([]*report, error) {
	var reports []*report
	for missing := survivors; len(missing) > 0; {
		more := make([]*report, len(missing))
		err := inEach(ctx, missing, func(ctx context.Context, i int) (err error) {
			more[i], err = c.await(ctx, missing[i], answerPatience, true, probed, nil)
			if status.Code(err) == codes.Unavailable {
				return fmt.Errorf("no answer (%s). %s", status.Convert(err).Message(), ifSilent)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		reports = append(reports, more...)
		missing = slices.DeleteFunc(memberRegions(reports), func(name string) bool { return slices.Contains(lost, name) || slices.Contains(namesOf(reports), name) })
	}
	slices.SortFunc(reports, func(a, b *report) int { return strings.Compare(a.Name, b.Name) })
	return reports, nil
}

// Plan says what a recovery would keep. It changes nothing.
func (c *Coordinator) Plan(ctx context.Context, o Options) (*Summary, error) {
	o.Lost = slices.Compact(slices.Sorted(slices.Values(o.Lost)))
	reports, err := c.gatherFor(ctx, o, nil)
	if err != nil {
		return nil, err
	}
	p, err := c.plan(ctx, o, reports)
	var choices []Choice
	if o.FromDatabase != "" && !o.unattended && !slices.ContainsFunc(reports, func(r *report) bool { return r.Writable }) {
		choices = c.choices(ctx, o, reports)
	}
	if other := best(choices); err != nil && other != "" && other != o.FromDatabase {
		err = fmt.Errorf("%w\nThe database that loses least is that of %s: plan with --from-database %[2]s", err, other)
	}
	if err != nil {
		return nil, err
	}
	p.summary.Choices, p.summary.Best = choices, best(choices)
	p.warnOfSuccessors(ctx)
	return p.summary, nil
}

// ChangedError says that a recovery would now lose more than its plan says.
type ChangedError struct{ Now *Summary }

func (e *ChangedError) Error() string { return "a recovery would now keep less than the plan says" }

// Apply carries out a plan, or completes an earlier attempt. It returns what was kept; nil if an
// earlier attempt had decided that.
func (c *Coordinator) Apply(ctx context.Context, accepted *Summary) (*Summary, error) {
	clusterID, err := accepted.clusterID()
	if err != nil {
		return nil, err
	}
	if decided, err := c.completeDecided(ctx, accepted, clusterID); decided || err != nil {
		return nil, err
	}
	reports, err := c.gatherFor(ctx, accepted.Options, accepted.survivors())
	if err != nil {
		return nil, err
	}
	if _, err := c.planAs(ctx, accepted, reports); err != nil {
		return nil, err
	}
	a := &attempt{Coordinator: c, clusterID: clusterID, id: rand.Uint64(), survivors: namesOf(reports)}
	kept, err := a.apply(ctx, accepted)
	if err != nil {
		return nil, fmt.Errorf("%w\nThe survivors may be frozen: repeat the command, or run paxosctl recover cancel", err)
	}
	return kept, nil
}

// planAs plans again, and refuses what the operator has not accepted.
func (c *Coordinator) planAs(ctx context.Context, accepted *Summary, reports []*report) (*plan, error) {
	p, err := c.plan(ctx, accepted.Options, reports)
	switch {
	case err != nil:
		return nil, err
	case p.summary.ClusterID != accepted.ClusterID:
		return nil, fmt.Errorf("the plan is for cluster %s with id %s, and these regions belong to %s with id %s", accepted.Cluster, accepted.ClusterID, p.summary.Cluster, p.summary.ClusterID)
	case !p.summary.covers(accepted):
		return nil, &ChangedError{p.summary}
	}
	return p, nil
}

// completeDecided waits for all survivors to follow, if one has switched.
func (c *Coordinator) completeDecided(ctx context.Context, accepted *Summary, clusterID uint64) (decided bool, err error) {
	names := accepted.survivors()
	reports := make([]*report, len(names))
	_ = inEach(ctx, names, func(ctx context.Context, i int) error {
		if rep, err := c.await(ctx, names[i], answerPatience, false, nil, nil); err == nil {
			reports[i] = rep
		}
		return nil // one that does not answer is reported by the next step
	})
	for _, rep := range reports {
		if rep == nil || !rep.succeeds(clusterID) && (rep.ClusterID != clusterID || rep.Phase != switching) {
			continue
		}
		if decided = true; rep.succeeds(clusterID) && !slices.Equal(rep.Recovered.Lost, accepted.Lost) {
			return true, fmt.Errorf("the cluster was recovered by another plan, from the loss of %s", cmp.Or(strings.Join(rep.Recovered.Lost, ", "), "no region"))
		}
		if rep.succeeds(clusterID) && rep.Recovered.FromDatabase != accepted.FromDatabase {
			return true, fmt.Errorf("the cluster was recovered by another plan, from the database of %s", cmp.Or(rep.Recovered.FromDatabase, "no single region"))
		}
	}
	if !decided {
		return false, nil
	}
	c.Say("an earlier attempt has decided the recovery")
	return true, c.awaitSwitched(ctx, names, clusterID)
}

func (c *Coordinator) awaitSwitched(ctx context.Context, names []string, clusterID uint64) error {
	err := inEach(ctx, names, func(ctx context.Context, i int) error {
		_, err := c.await(ctx, names[i], restartPatience, false, nil, func(rep *report) bool { return rep.succeeds(clusterID) })
		return err
	})
	if err == nil {
		c.Say("switched: " + strings.Join(names, ", "))
	}
	return err
}

func (r *report) succeeds(clusterID uint64) bool {
	return r.Recovered != nil && slices.Contains(r.Recovered.Former, clusterID)
}

// Cancel lets frozen survivors go on in the old cluster, unless one has switched.
func (c *Coordinator) Cancel(ctx context.Context) error {
	own, err := c.await(ctx, "", answerPatience, true, nil, nil)
	if err != nil {
		return fmt.Errorf("ask the sidecar at %s: %s", c.Conn.Target(), status.Convert(err).Message())
	}
	if adopted := c.adoptionUnderWay(ctx, own); adopted != "" {
		return c.cancelAdoption(ctx, own, adopted)
	}
	lost, survivor := own.Lost, own.Name // the region that is asked may be a lost one that is back
	for _, name := range memberRegions([]*report{own}) {
		if rep, err := c.survey(ctx, name, false, nil); err == nil && rep.ClusterID == own.ClusterID && len(rep.Lost) > len(lost) {
			lost, survivor = rep.Lost, name
		}
	}
	if len(lost) == 0 {
		c.Say("no region that answers is frozen")
		if own.Recovered != nil && len(own.Recovered.Lost) > 0 {
			c.Say(fmt.Sprintf("the recovery from the loss of %s is decided, and stays", strings.Join(own.Recovered.Lost, ", ")))
		}
		return nil
	}
	reports, err := c.gatherFrom(ctx, []string{survivor}, lost, nil, silentInCancel)
	if err != nil {
		return err
	}
	a := &attempt{Coordinator: c, clusterID: own.ClusterID, id: rand.Uint64(), survivors: namesOf(reports)}
	if err := a.freeze(ctx, lost); err != nil {
		return err
	}
	if reports, err = c.gatherFrom(ctx, []string{survivor}, lost, nil, silentInCancel); err != nil {
		return err
	}
	if err := checkNoneSwitched(reports); err != nil {
		return err
	}
	if err := a.lastStep(ctx, a.client().Cancel); err != nil {
		return err
	}
	for _, name := range a.survivors {
		if _, err := c.await(ctx, name, restartPatience, false, nil, func(rep *report) bool { return !rep.Apart }); err != nil {
			return inRegion(name, err)
		}
	}
	c.Say("taking part in the old cluster again: " + strings.Join(a.survivors, ", "))
	return nil
}

// checkNoneSwitched refuses if a region that was called lost only later may have switched. When it came
// back, the whole old cluster would retire. It cannot have switched unless all others were prepared.
func checkNoneSwitched(reports []*report) error {
	if slices.ContainsFunc(reports, func(r *report) bool { return len(r.MaySwitch) == 0 }) {
		return nil
	}
	return fmt.Errorf("%s may have switched to the new cluster before it was lost, so the recovery cannot be taken back: repeat paxosctl recover apply", strings.Join(reports[0].MaySwitch, ", "))
}

// attempt is one run of a command that freezes the survivors.
type attempt struct {
	*Coordinator
	clusterID, id uint64
	survivors     []string
}

func (a *attempt) target(name string) *recoverypb.Target {
	return &recoverypb.Target{To: name, ClusterId: a.clusterID, Attempt: a.id}
}

// freeze returns when no survivor's log changes any more.
func (a *attempt) freeze(ctx context.Context, lost []string) error {
	one := func(ctx context.Context, name string) error {
		err := a.retry(ctx, restartPatience, func() error {
			_, err := a.client().Freeze(ctx, &recoverypb.FreezeRequest{Target: a.target(name), Lost: lost, FromDatabase: a.from})
			return err
		})
		if err == nil {
			_, err = a.await(ctx, name, restartPatience, false, nil, func(rep *report) bool { return rep.Apart || rep.Attempt != a.id })
		}
		return err
	}
	if a.from != "" { // the others stay frozen only while this one is
		if err := one(ctx, a.from); err != nil {
			return inRegion(a.from, err)
		}
	}
	return inEach(ctx, a.survivors, func(ctx context.Context, i int) error { return one(ctx, a.survivors[i]) })
}

// lastStep makes a call that restarts each survivor. The one that passes calls on comes last.
func (a *attempt) lastStep(ctx context.Context, call func(context.Context, *recoverypb.Target, ...grpc.CallOption) (*recoverypb.Done, error)) error {
	own, err := a.survey(ctx, "", false, nil)
	if err != nil {
		return err
	}
	order := slices.Clone(a.survivors)
	if i := slices.Index(order, own.Name); i >= 0 {
		order = append(slices.Delete(order, i, i+1), own.Name)
	}
	if a.from != "" { // no other region may decide without the adopted database, and they follow by themselves
		order = []string{a.from}
	}
	for _, name := range order {
		// An answer that does not arrive may have been cut off by the restart. The caller finds out.
		if _, err := call(ctx, a.target(name)); status.Code(err) == codes.FailedPrecondition {
			return inRegion(name, err)
		}
	}
	return nil
}

func (a *attempt) apply(ctx context.Context, accepted *Summary) (*Summary, error) {
	defer a.keepAlive(ctx)()
	if err := a.freeze(ctx, accepted.Lost); err != nil {
		return nil, err
	}
	a.Say("frozen: " + strings.Join(a.survivors, ", "))
	reports := make([]*report, len(a.survivors))
	err := inEach(ctx, a.survivors, func(ctx context.Context, i int) (err error) {
		if reports[i], err = a.await(ctx, a.survivors[i], answerPatience, true, nil, nil); err == nil && (!reports[i].Apart || reports[i].Attempt != a.id) {
			err = errTakenOver
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	p, err := a.planAs(ctx, accepted, reports)
	if err != nil {
		return nil, err
	}
	p.ClusterID = rand.Uint64() | 1
	text, err := json.Marshal(p.decision)
	if err != nil {
		return nil, err
	}
	if err := inEach(ctx, a.survivors, func(ctx context.Context, i int) error { return a.rewrite(ctx, a.survivors[i], p, text) }); err != nil {
		return nil, err
	}
	// A region that has sealed its logs depends on the decision, so none does while another one still writes.
	err = inEach(ctx, a.survivors, func(ctx context.Context, i int) error {
		_, err := a.client().Seal(ctx, a.target(a.survivors[i]))
		return err
	})
	if err != nil {
		return nil, err
	}
	a.Say("new logs written: " + strings.Join(a.survivors, ", "))
	if err := a.lastStep(ctx, a.client().Switch); err != nil {
		// A survivor may have followed another by itself.
		if decided, failed := a.completeDecided(ctx, accepted, a.clusterID); decided {
			return p.summary, failed
		}
		return nil, err
	}
	return p.summary, a.awaitSwitched(ctx, a.survivors, a.clusterID)
}

// rewrite has a survivor write its new logs, and sends it the entries that it lacks.
func (a *attempt) rewrite(ctx context.Context, name string, p *plan, decision []byte) error {
	begun, err := a.client().Prepare(ctx, &recoverypb.PrepareRequest{Target: a.target(name), Decision: decision})
	if err != nil {
		return err
	}
	for _, s := range p.Plan.Shards {
		if s.Unmade {
			continue
		}
		open := func(h merge.Holder) paxosgroup.Storage {
			if h.Name == storeHolder {
				return archived(p.archive.Group(ctx, s.Group))
			}
			return a.logOf(ctx, h.Name, s.Group)
		}
		err := s.Read(paxosgroup.Slot(begun.Next[uint32(s.Group)]), p.holders, open, func(entries []paxosgroup.SlotEntry) error {
			for rest := encodeEntries(entries); len(rest) > 0; {
				req := &recoverypb.AppendRequest{Target: a.target(name), Group: uint32(s.Group), Entries: rest[:min(len(rest), partBytes)]}
				if rest = rest[len(req.Entries):]; len(rest) == 0 {
					req.Last = uint64(entries[len(entries)-1].Slot)
				}
				if _, err := a.client().Append(ctx, req); err != nil {
					return errors.New(status.Convert(err).Message())
				}
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("shard %s: %w", p.Shards[s.Group], err)
		}
	}
	return nil
}

// storage is a function as a paxosgroup.Storage.
type storage func(from, to paxosgroup.Slot, maxBytes int) ([]paxosgroup.SlotEntry, error)

func (s storage) Chosen(from, to paxosgroup.Slot, maxBytes int) ([]paxosgroup.SlotEntry, error) {
	return s(from, to, maxBytes)
}

func (a *attempt) logOf(ctx context.Context, name string, g paxosgroup.GroupID) storage {
	return func(from, to paxosgroup.Slot, _ int) ([]paxosgroup.SlotEntry, error) {
		req := &recoverypb.ReadRequest{Target: a.target(name), Group: uint32(g), First: uint64(from), Last: uint64(to)}
		reply, err := a.client().Read(ctx, req, grpc.MaxCallRecvMsgSize(replyBytesMax))
		if err != nil {
			return nil, errors.New(status.Convert(err).Message())
		}
		return decodeEntries(reply.Entries, from, paxosgroup.Slot(reply.Last))
	}
}
