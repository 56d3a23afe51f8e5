// Package compare serves paxosctl verify: the leader of each shard sends digests of its tables
// through the log, and collects what the other regions find. Package replication/verify computes them.
package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/link"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/outage"
)

const (
	// partsAhead is how many parts may be in the log that a region has not compared yet.
	partsAhead = 4
	// comparedWithin is how long a region that answers may take for the next part before the
	// run continues without it. The time begins again while the entries before that part are still arriving there.
	comparedWithin = 30 * time.Second
	// answersWithin is how long one may give no answer.
	answersWithin = 5 * time.Second
	// unequalMax bounds the number of outcomes kept from one run.
	unequalMax = 10_000
)

// verify compares the shard's tables in every other region with those in this one, which
// leads it. further names a further database, or is empty for the first.
func (c *Comparer) verify(ctx context.Context, s *shard.Shard, further string, r *verifypb.VerifyRequest, tell func(*verifypb.TableResult) error) error {
	run, end, err := c.begin(ctx, s, further)
	if err != nil {
		return err
	}
	defer end()
	var wanted map[string]bool
	if len(r.Tables) > 0 {
		wanted, err = run.leader.Expand(ctx, r.Tables)
	}
	if _, unknown := errors.AsType[*verify.UnknownTableError](err); unknown {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	if err != nil {
		return err
	}
	tables, err := run.leader.Tables(ctx, s.Name())
	if err != nil {
		return err
	}
	if len(r.Tables) == 0 && s.IsMain() {
		if err := run.schema(ctx, tell); err != nil {
			return err
		}
	}
	for _, t := range tables {
		if len(r.Tables) > 0 && !wanted[t.String()] {
			continue
		}
		if err := run.table(ctx, t, r.Repair, tell); err != nil && !errors.Is(err, verify.ErrDropped) {
			return err
		}
	}
	return nil
}

// begin begins a run for a shard that this region leads. The caller must call end.
func (c *Comparer) begin(ctx context.Context, s *shard.Shard, further string) (run *verifyRun, end func(), err error) {
	now := s.Snapshot()
	if now.Session == nil || !now.Writable {
		return nil, nil, &admin.NotLeaderError{Leader: s.Leader()}
	}
	conn, err := Connect(ctx, now.Session.Server(), further)
	if err != nil {
		return nil, nil, err
	}
	end = func() { conn.Close(context.WithoutCancel(ctx)) }
	run = &verifyRun{log: s.Group().Status, peers: s.Peers(), mainPeers: c.shards.Main().Peers(), clusterID: c.clusterID, name: pgserver.NewIncarnation().String()}
	if run.leader, err = verify.NewLeader(ctx, conn, run.name); err != nil {
		end()
		return nil, nil, err
	}
	for _, region := range c.cfg.Current().Regions {
		if region.HasDatabase() && region.Name != c.cfg.Region {
			run.regions = append(run.regions, &comparedRegion{name: region.Name})
		}
	}
	run.leaveOutSilent(ctx)
	return run, end, nil
}

// verifyRun is one run on the leader.
type verifyRun struct {
	name      string
	clusterID uint64
	peers     *cluster.Regions // as they are in the shard
	mainPeers *cluster.Regions
	log       func() paxosgroup.Status
	leader    *verify.Leader
	regions   []*comparedRegion
}

// comparedRegion is the state of one region in a run.
type comparedRegion struct {
	name     string
	done     int                       // parts
	outcomes map[int]*verifypb.Outcome // of parts that are not equal, or were repaired
	lost     string                    // why the run continues without it
}

// backWithin is how long the connection to a region that has come back may take.
const backWithin = time.Second

// leaveOutSilent drops the regions that do not answer for a second. So a run for the next
// shard, which another region may lead, does not wait for them as long as the first.
func (v *verifyRun) leaveOutSilent(ctx context.Context) {
	for begun := time.Now(); ; time.Sleep(backWithin / 10) {
		over, silent := time.Since(begun) > backWithin, false
		for _, now := range v.mainPeers.Status(ctx, admin.RegionStatus{}, v.clusterID, paxosgroup.Membership{}, true).Regions {
			for _, r := range v.regions {
				if r.name != now.Name || now.Reachable {
					continue
				}
				silent = true
				if over {
					r.lost = "it " + now.Health
				}
			}
		}
		if over || !silent || ctx.Err() != nil {
			return
		}
	}
}

// catchUp returns when every region has compared all but the last few parts, or was
// dropped from the run.
func (v *verifyRun) catchUp(ctx context.Context, ahead int) error {
	sent := v.log().Chosen
	for _, r := range v.regions {
		progress, heard, arrived := time.Now(), time.Now(), paxosgroup.Slot(0)
		for r.lost == "" && r.done < v.leader.Sent()-ahead {
			before := r.done
			err := v.ask(ctx, r)
			if err == nil {
				heard = time.Now()
			}
			if has := min(v.arrivedIn(r.name), sent); has > arrived {
				progress, arrived = time.Now(), has
			}
			switch {
			case ctx.Err() != nil:
				return ctx.Err()
			case r.done > before:
				progress = time.Now()
			case time.Since(heard) > answersWithin:
				r.lost = "it does not answer: " + outage.Reason(err)
			case time.Since(progress) > comparedWithin:
				r.lost = fmt.Sprintf("it has not reached part %d within %v: its replay is behind, or stopped", r.done+1, comparedWithin)
			default:
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-time.After(20 * time.Millisecond):
				}
			}
		}
	}
	return nil
}

// arrivedIn returns how far a region has the log.
func (v *verifyRun) arrivedIn(region string) paxosgroup.Slot {
	st := v.log()
	for _, p := range st.Peers {
		if st.Membership.RegionOf(p.ID) == region {
			return p.Chosen
		}
	}
	return 0
}

func (v *verifyRun) ask(ctx context.Context, r *comparedRegion) error {
	conn, err := v.peers.Conn(r.name)
	if err != nil {
		return err
	}
	reply, err := verifypb.NewComparisonsClient(link.Patient(conn, answersWithin)).Outcomes(ctx, &verifypb.OutcomesRequest{Run: v.name, After: uint32(r.done)})
	if err != nil {
		return err
	}
	if r.outcomes == nil {
		r.outcomes = map[int]*verifypb.Outcome{}
	}
	for _, o := range reply.Unequal {
		r.outcomes[int(o.Number)] = o
	}
	r.done = max(r.done, int(reply.Done))
	return nil
}

// schema compares the definitions of all objects. A command in flight may cause a
// difference, which is gone at the next comparison.
func (v *verifyRun) schema(ctx context.Context, tell func(*verifypb.TableResult) error) error {
	result := &verifypb.TableResult{Table: "schema"}
	for try := 1; ; try++ {
		p, err := v.leader.Schema(ctx)
		if err != nil {
			return err
		}
		if err := v.catchUp(ctx, 0); err != nil {
			return err
		}
		result.Rows, result.Regions = uint64(len(p.Each)), nil
		equal := true
		for _, r := range v.regions {
			found := r.result(p.Number, p.Number)
			result.Regions = append(result.Regions, found)
			equal = equal && (found.Equal || !found.Compared)
		}
		if equal || try == 3 {
			return tell(result)
		}
	}
}

// sentRange is a part that was sent: its number and its range.
type sentRange struct {
	number         int
	after, through []string
}

// table compares one table. Where it differs, it compares row by row, and repairs the
// differences if asked.
func (v *verifyRun) table(ctx context.Context, t verify.Table, repair bool, tell func(*verifypb.TableResult) error) error {
	result := &verifypb.TableResult{Table: t.String()}
	var sent []sentRange
	first := v.leader.Sent() + 1
	for after := []string(nil); ; {
		p, err := v.leader.Rows(ctx, t, after)
		if skipped, ok := errors.AsType[*verify.SkippedError](err); ok {
			for _, r := range v.regions {
				result.Regions = append(result.Regions, &verifypb.RegionResult{Region: r.name, Problem: skipped.Error()})
			}
			return tell(result)
		}
		if err != nil {
			return err
		}
		result.Rows += uint64(p.Count)
		sent = append(sent, sentRange{p.Number, p.After, p.Through})
		if err := v.catchUp(ctx, partsAhead); err != nil {
			return err
		}
		if after = p.Through; after == nil {
			break
		}
	}
	if err := v.catchUp(ctx, 0); err != nil {
		return err
	}
	var stopped string // why not all ranges that differ were narrowed
	for _, s := range sent {
		if len(t.Key) == 0 || !slices.ContainsFunc(v.regions, func(r *comparedRegion) bool { return r.outcomes[s.number] != nil }) {
			continue
		}
		err := v.narrow(ctx, t, s, repair)
		if skipped, ok := errors.AsType[*verify.SkippedError](err); ok {
			stopped = skipped.Error()
			break
		}
		if err != nil {
			return err
		}
	}
	if err := v.catchUp(ctx, 0); err != nil {
		return err
	}
	for _, r := range v.regions {
		found := r.result(first, v.leader.Sent())
		if !found.Equal && found.Problem == "" {
			if found.Problem = stopped; len(t.Key) == 0 {
				found.Problem = "the table has no primary key by which its rows can be compared one by one"
			}
		}
		result.Regions = append(result.Regions, found)
	}
	return tell(result)
}

// narrow compares a range row by row.
func (v *verifyRun) narrow(ctx context.Context, t verify.Table, s sentRange, repair bool) error {
	for after := s.after; ; {
		p, err := v.leader.Narrow(ctx, t, after, s.through)
		if err == nil && repair {
			err = v.leader.Repair(ctx, p, v.reported)
			v.supersede(p.Number, v.leader.Sent()-1)
		}
		if err != nil {
			return err
		}
		if err := v.catchUp(ctx, partsAhead); err != nil {
			return err
		}
		if after = p.Through; after == nil || slices.Equal(after, s.through) {
			v.supersede(s.number, s.number)
			return nil
		}
	}
}

// reported implements verify.Reported.
func (v *verifyRun) reported(ctx context.Context, number int) (map[string][]verify.Difference, error) {
	if err := v.catchUp(ctx, 0); err != nil {
		return nil, err
	}
	all := map[string][]verify.Difference{}
	for _, r := range v.regions {
		for _, d := range r.outcomes[number].GetDifferences() {
			all[r.name] = append(all[r.name], verify.Difference{Key: d.Key, What: d.What})
		}
	}
	return all, nil
}

// supersede keeps only what the parts from first to last have repaired, because later parts have compared their rows again.
func (v *verifyRun) supersede(first, last int) {
	for _, r := range v.regions {
		for n := first; n <= last; n++ {
			if o := r.outcomes[n]; o.GetRepaired() > 0 {
				o.Problem = ""
			} else {
				delete(r.outcomes, n)
			}
		}
	}
}

// result summarises the region's outcomes for the parts from first to last.
func (r *comparedRegion) result(first, last int) *verifypb.RegionResult {
	out := &verifypb.RegionResult{Region: r.name, Compared: r.lost == "", Problem: r.lost, Equal: r.lost == ""}
	var problems []string
	for n := first; n <= last; n++ {
		o := r.outcomes[n]
		if o == nil {
			continue
		}
		delete(r.outcomes, n)
		out.Repaired += o.Repaired
		for _, d := range o.Differences { // a repair reports a row, and again when it deletes that row
			if len(out.Differences) < verify.DifferencesMax &&
				!slices.ContainsFunc(out.Differences, func(known *verifypb.Difference) bool { return slices.Equal(known.Key, d.Key) }) {
				out.Differences = append(out.Differences, d)
			}
		}
		if o.Problem != "" {
			problems = append(problems, o.Problem)
		}
		respelled := len(o.Differences) > 0 && verify.OnlyRespelled(o.Differences, (*verifypb.Difference).GetWhat)
		if o.Repaired == 0 && !respelled || o.Problem != "" {
			out.Equal = false
		}
	}
	if len(problems) > 0 {
		out.Problem = strings.Join(slices.Compact(problems), "; ")
	}
	return out
}
