package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

// ownShard is a shard of a sandbox that has the schema of its name.
type ownShard struct{ name, leader string }

// schemasTaken cannot belong to a shard.
var schemasTaken = []string{admin.MainShard, "quorate", "quorate_fence", "information_schema"}

// ownShards reads NAME:REGION, for a sandbox that has yet to start.
func ownShards(flags []string, o sandbox.Options) ([]ownShard, error) {
	var shards []ownShard
	for _, f := range flags {
		name, region, _ := strings.Cut(f, ":")
		switch {
		case name == "" || region == "":
			return nil, coded(exitUsage, "--shard %s: write NAME:REGION, such as eu:r1", f)
		case slices.Contains(schemasTaken, name) || strings.HasPrefix(name, "pg_"):
			return nil, coded(exitUsage, "--shard %s: the name %s is taken: use another", f, name)
		case slices.ContainsFunc(shards, func(s ownShard) bool { return s.name == name }):
			return nil, coded(exitUsage, "--shard %s: %s is given twice", f, name)
		}
		if err := admin.CheckShardName(name); err != nil {
			return nil, coded(exitUsage, "--shard %s: %w", f, err)
		}
		if err := o.MayLead(region); err != nil {
			return nil, coded(exitUsage, "--shard %s: %w", f, err)
		}
		shards = append(shards, ownShard{name, region})
	}
	return shards, nil
}

// makeShards makes the shards that a running sandbox does not have yet.
func makeShards(cmd *cobra.Command, dir string, shards []ownShard) error {
	if len(shards) == 0 {
		return nil
	}
	a := &addressing{}
	d, err := sandbox.Load(dir)
	if err != nil {
		return err
	}
	there, err := a.shards(cmd)
	if err != nil {
		return err
	}
	var made []ownShard
	for _, s := range shards {
		i := slices.IndexFunc(there, func(t admin.ShardView) bool { return t.Name == s.name })
		if i >= 0 {
			if p := there[i].Preferred; p != s.leader {
				fmt.Fprintf(cmd.ErrOrStderr(), "shard %s is there already, and prefers region %s, which cannot be changed\n", s.name, p)
			}
			if !there[i].Apart {
				fmt.Fprintf(cmd.ErrOrStderr(), "shard %s is folded: to have region %s take its writes, run: %s\n", s.name, there[i].Preferred, unfoldCommand(cmd, s.name))
			}
			continue
		}
		if err := makeSchema(cmd.Context(), d.GatewayDSN(), s.name); err != nil {
			return fmt.Errorf("make schema %s: %w", s.name, err)
		}
		if _, err := placeShard(cmd, a, time.Minute, &adminpb.ShardPlaceRequest{Name: s.name, Step: "create", Schemas: []string{s.name}, Leader: s.leader}); err != nil {
			return err
		}
		made = append(made, s)
	}
	for _, s := range made { // meanwhile each has elected its first leader
		if _, err := placeShard(cmd, a, time.Minute, &adminpb.ShardPlaceRequest{Name: s.name, Step: "unfold"}); err != nil {
			return err
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "shard %s has the tables of schema %[1]s, and region %s takes its writes\n", s.name, s.leader)
	}
	return nil
}

// makeSchema makes a schema unless it is there.
func makeSchema(ctx context.Context, dsn, name string) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	_, err = conn.Exec(ctx, "CREATE SCHEMA IF NOT EXISTS "+pgx.Identifier{name}.Sanitize())
	return errors.Join(err, conn.Close(context.WithoutCancel(ctx)))
}
