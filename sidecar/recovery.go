package sidecar

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"quorate/sidecar/cluster"
	"quorate/sidecar/operator/recovery"
)

// errRecovering ends a run because a recovery has taken a step, with which the next one begins.
var errRecovering = errors.New("restarting for a recovery")

// openRecovery finds out whether this run may take part in the cluster. Call it before anything asks for the status.
func (p *process) openRecovery(restart func(), adoptionFailed *time.Time) (err error) {
	p.recovery, err = recovery.Open(recovery.Config{Region: p.cfg, Member: p.member, Peers: p.peers, Database: p.db, Logger: p.log, Restart: restart, Failed: adoptionFailed})
	p.noteAdoption()
	if err == nil && p.recovery.Apart() != "" {
		p.back.stopped = true
		p.back.stand(p.recovery.Standing())
		p.back.say(p.recovery.Apart())
	}
	return err
}

// noteAdoption puts an adoption into the history that no operator's command has put there. Only such an adoption awaits its copies.
func (p *process) noteAdoption() {
	id, _ := p.member.Current()
	if id == nil || id.Recovered == nil || !id.Recovered.AwaitsCopies || id.Recovered.At.IsZero() {
		return
	}
	r := id.Recovered
	p.history.Note(fmt.Sprintf("adoption-%016x", id.ClusterID), r.At, r.FromDatabase, "automatic adoption of the database of "+r.FromDatabase,
		fmt.Sprintf("no other database was sound; the cluster's id is %016x from now on", id.ClusterID))
}

// standApart serves a recovery instead of taking part in the cluster, until ctx ends.
func (p *process) standApart(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return p.recovery.Run(ctx, p.slots, nil) })
	g.Go(func() error { return cluster.Serve(ctx, p.cfg, p.access, p.recovery.Register) })
	return g.Wait()
}
