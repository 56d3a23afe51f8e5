package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/replication/catalog"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/shard"
)

// joining returns the schemas that some changes give to a shard, if they do nothing else.
func (p *Placer) joining(changes placement.Definitions) []string {
	if len(changes) != 1 {
		return nil
	}
	now, err := p.shards.Definitions().Find(changes[0].Name)
	added := placement.Joins{{Schemas: now.Schemas}}.Except(changes[0].Schemas)
	if err != nil || now.Leader != changes[0].Leader || len(now.Schemas)+len(added) != len(changes[0].Schemas) {
		return nil
	}
	return slices.Clone(added)
}

// join gives schemas of main to a shard that stays apart. It reports false, and changes nothing, if they need a fold.
func (p *Placer) join(ctx context.Context, x *shard.Shard, schemas []string, dryRun bool, say report) (joined bool, err error) {
	what := "schemas " + strings.Join(schemas, ", ")
	if len(schemas) == 1 {
		what = "schema " + schemas[0]
	}
	switch err := p.main.CheckJoin(ctx, x.Name(), schemas); {
	case errors.Is(err, catalog.ErrJoinNeedsFold):
		return false, nil
	case err != nil:
		return true, err
	case dryRun:
		say("shard %s would get %s, and keep its log", x.Name(), what)
		return true, nil
	}
	if err := shard.AwaitNextWriter(ctx, p.main, x); err != nil {
		return true, fmt.Errorf("shard %s has not got %s: %w", x.Name(), what, err)
	}
	ctx, cancel := wholeStep(ctx)
	defer cancel()
	begun, to := time.Now(), x.Leader()
	release := p.clients.HoldSchemas(ctx, x.Name(), schemas, to)
	err = p.main.LetJoin(ctx, x, schemas)
	stays := err != nil || to == p.cfg.Region
	if err == nil {
		err = x.AwaitAdmitted(ctx)
	}
	if release(stays); err == nil {
		say("shard %s has got %s, whose writes paused for %d ms; those of its other schemas went on", x.Name(), what, time.Since(begun).Milliseconds())
	}
	return true, err
}
