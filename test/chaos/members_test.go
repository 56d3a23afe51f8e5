package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
	"quorate/test/skip"
)

// memberKinds are an operator's commands, given while other faults last.
var memberKinds = []kind{
	{"member removed and added", 4, both, removeMember},
	{"member loses its vote", 3, both, changeMember("set", "--kind", "learner")},
	{"member drained", 4, both, changeMember("drain", "--wait=false")},
	{"member's lease changed", 4, []role{anybody}, changeLease},
}

// memberPoints are the steps of removing the leader and adding it again, in their order.
var memberPoints = []point{
	{"member change checked", anybody, removeMember},
	{"member change chosen", anybody, removeMember},
	{"member leaving a shard", anybody, removeMember},
	{"member being forgotten", anybody, removeMember},
	{"member has a replica", anybody, removeMember}, // and has not been told
	{"member was told", anybody, removeMember},      // and has not saved it
	{"member caught up", anybody, removeMember},
	{"member votes", anybody, removeMember}, // in main only
}

// memberEdits put them into the copies of the sources.
var memberEdits = []edit{
	pointBefore("sidecar/cluster/records.go", "\tswitch err := c.main.Group.ChangeMembership(ctx, p.next); {", "member change checked"),
	pointBefore("sidecar/cluster/records.go", "\tr.take(now)\n", "member change chosen"),
	pointBefore("sidecar/cluster/reconfigure.go", "\t\tif err := shard.Group.ChangeMembership(ctx, want);", "member leaving a shard"),
	pointBefore("sidecar/cluster/records.go", "\t_, err := r.Propose(ctx, &sidecarpb.ProposeRecordRequest{ClusterId: r.members.clusterID, Epoch: now.Epoch,", "member being forgotten"),
	pointBefore("sidecar/cluster/reconfigure.go", "\treturn id, c.main.Group.Status().Membership, nil\n", "member has a replica"),
	pointBefore("sidecar/cluster/founding.go", "\t\tm.log.Info(\"joining as a new replica\"", "member was told"),
	pointBefore("sidecar/cluster/reconfigure.go", "\t\t\tif err := c.main.Group.ChangeMembership(ctx, m); err != nil {\n\t\t\t\tc.main.Log.Warn(", "member caught up"),
	pointBefore("sidecar/cluster/reconfigure.go", "\t\t\t\tc.main.Log.Info(\"replica caught up and votes now\"", "member votes"),
}

func pointBefore(file, source, name string) edit {
	return edit{file, source, fmt.Sprintf("%s(%q)\n%s", pointFunction, name, source)}
}

// TestKilledAtEachStepOfMemberChange kills the sidecar that acts at each step of removing a region and
// of adding it again, while clients write in two shards.
func TestKilledAtEachStepOfMemberChange(t *testing.T) {
	if !*release {
		skip.Because(t, skip.NotAsked, "it builds a second sidecar; give -chaos.release")
	}
	steps := slices.DeleteFunc(slices.Clone(memberPoints), func(p point) bool { return !strings.Contains(p.name, *only) })
	killAtEachStep(t, 4, steps, (*run).adopt)
}

// members is what the suite has done to the regions.
type members struct {
	adopted  bool
	changing sync.Mutex // held from a change until it is taken back
	used     string     // a removed region whose disks have yet to be wiped
}

func (r *run) adopt() {
	r.AwaitAccepted("cluster", "adopt")
	r.Command("cluster", "adopt")
	r.members.adopted = true
}

// commandWithin bounds a command of the operator.
const commandWithin = 15 * time.Second

// command runs paxosctl. A warning is an error: it says that the output may be out of date.
func (r *run) command(ctx context.Context, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, commandWithin)
	defer cancel()
	var complaint bytes.Buffer
	cmd := exec.CommandContext(ctx, filepath.Join(cluster.Binaries(r.t), "paxosctl"), append(args, "--dir", r.Dir)...)
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	if err != nil || complaint.Len() > 0 {
		return nil, fmt.Errorf("paxosctl %s: %s (%v)", strings.Join(args, " "), bytes.TrimSpace(complaint.Bytes()), err)
	}
	return out, nil
}

func removeMember(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	return changeMember("remove")(ctx, r, f)
}

// changeMember runs a command of paxosctl member on a region, if no other region is still on its way back.
func changeMember(verb string, flags ...string) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		return r.changeMember(ctx, func() string { return r.regionOf(ctx, f) }, verb, flags...)
	}
}

// changeMember chooses the member only when all are back.
func (r *run) changeMember(ctx context.Context, choose func() string, verb string, flags ...string) (func(context.Context) error, error) {
	if !r.members.changing.TryLock() {
		return nil, errors.New("another member is being changed")
	}
	mend := func(ctx context.Context) error {
		defer r.members.changing.Unlock()
		return r.restoreMembers(ctx)
	}
	if err := r.restoreStep(ctx); err != nil {
		return mend, err
	}
	region := choose()
	if verb == "remove" {
		r.members.used = region
	}
	r.note("member %s %s", verb, region)
	_, err := r.command(ctx, append([]string{"member", verb, region}, flags...)...)
	return mend, err
}

// restoreMembers returns when every member is of its kind and in service again.
func (r *run) restoreMembers(ctx context.Context) error {
	if !r.members.adopted {
		return nil
	}
	return r.eventually(ctx, 2*time.Minute, r.restoreStep)
}

// restoreStep takes a step towards that, and returns an error unless none was needed.
func (r *run) restoreStep(ctx context.Context) error {
	type region struct{ Name, Region, Kind, State string }
	var record, group struct{ Regions, Members []region }
	for into, args := range map[any][]string{&record: {"cluster", "show"}, &group: {"member", "list"}} {
		out, err := r.command(ctx, append(args, "-o", "json")...)
		if err == nil {
			err = json.Unmarshal(out, into)
		}
		if err != nil {
			return err
		}
	}
	for _, name := range r.sidecars() {
		var err error
		kind := r.kindOf(name)
		is := region{State: "removed"}
		if i := slices.IndexFunc(record.Regions, func(x region) bool { return x.Name == name }); i >= 0 {
			is = record.Regions[i]
		}
		switch {
		case is.State == "removed":
			err = r.addAgain(ctx, name)
		case is.State == "drained":
			_, err = r.command(ctx, "member", "undrain", name)
		case is.State == "invited", is.State == "joining":
			err = r.StartRegion(ctx, name)
		case is.Kind != kind:
			_, err = r.command(ctx, "member", "set", name, "--kind", kind)
		case is.State == "member" && slices.ContainsFunc(group.Members, func(m region) bool { return m.Region == name && m.Kind == kind }):
			continue
		}
		return errors.Join(fmt.Errorf("%s is not back: %+v", name, is), err)
	}
	return nil
}

// kindOf returns the kind that a member has between the faults.
func (r *run) kindOf(name string) string {
	if slices.Contains(r.Gateways, name) {
		return sandbox.KindGateway
	}
	return "voter"
}

// addAgain invites a removed region, with empty disks.
func (r *run) addAgain(ctx context.Context, name string) error {
	if r.members.used == name {
		if err := r.wipeDisks(ctx, name); err != nil {
			return err
		}
		r.members.used = ""
	}
	d, err := sandbox.Load(r.Dir)
	if err != nil {
		return err
	}
	at, err := d.Region(name)
	if err == nil {
		_, err = r.command(ctx, "member", "add", name, "--kind", r.kindOf(name), "--peer", at.Address("peer"), "--wait=false")
	}
	return err
}

// changeLease makes the lease another, for good.
func changeLease(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	lease := time.Duration(2+f.n%7) * 500 * time.Millisecond
	_, err := r.command(ctx, "cluster", "set", "consensus.lease_duration="+lease.String())
	return nil, err
}
