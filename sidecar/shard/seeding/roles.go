package seeding

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/durable"
	"quorate/replication/globals"
	"quorate/sidecar/postgres/pgserver"
	"quorate/snapshot"
)

// broughtFile in data_dir names the roles that loads have brought since the database was last replaced. Roles
// belong to the server, so they outlast a load that fails, and the cluster may drop them before the next one.
// The new database records them as replicated, and so drops those that its image lacks.
const broughtFile = "seeded-roles.json"

func (s *Seeder) broughtPath() string { return filepath.Join(s.Region.DataDir, broughtFile) }

// BroughtRoles returns the roles that broughtFile names.
func (s *Seeder) BroughtRoles() (roles []string, _ error) {
	content, err := os.ReadFile(s.broughtPath())
	if err == nil {
		err = json.Unmarshal(content, &roles)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read which roles earlier loads have brought, in %s: %w", s.broughtPath(), err)
	}
	return roles, nil
}

// noteRoles adds roles to broughtFile.
func (s *Seeder) noteRoles(roles []string) error {
	if len(roles) == 0 || !s.Region.ReplicateRoles {
		return nil
	}
	earlier, err := s.BroughtRoles()
	if err != nil {
		return err
	}
	content, err := json.Marshal(slices.Compact(slices.Sorted(slices.Values(append(earlier, roles...)))))
	if err == nil {
		err = durable.WriteBytes(s.broughtPath(), content)
	}
	if err != nil {
		return fmt.Errorf("note which roles a load brings: %w", err)
	}
	return nil
}

// adoptTopics gives the server the image's first superuser, and its databases postgres and template1: see globals.Topics.
func (s *Seeder) adoptTopics(ctx context.Context, seed *pgx.Conn, image globals.State, further []snapshot.FurtherDatabase) (err error) {
	if image.Takes, err = s.Server.TakenTopics(ctx, seed); err != nil {
		return err
	}
	seeds := map[string]string{}
	for _, d := range further {
		seeds[d.Name] = s.Server.FurtherSeed(d.ID).DatabaseName()
	}
	outcome, err := catalog.AdoptTopics(ctx, seed, image, seeds)
	for _, p := range outcome.Problems {
		s.Logger.Warn("cannot apply a role or setting of the image, retrying", "object", p.What, "err", p.Why)
	}
	return err
}

// keepRoles has a seed database record the roles of its image, and those that must go unless the leader has them.
func (s *Seeder) keepRoles(ctx context.Context, seed *pgx.Conn, image globals.State, further ...snapshot.FurtherDatabase) error {
	if err := s.adoptTopics(ctx, seed, image, further); err != nil {
		return err
	}
	id, _ := s.Member.Current()
	present, err := pgserver.DivideRoles(ctx, s.Region, seed, id.Server)
	if err != nil {
		return err
	}
	if err := s.noteRoles(present.Other); err != nil {
		return err
	}
	brought, err := s.BroughtRoles()
	if err != nil {
		return err
	}
	doubtful := slices.Concat(s.earlierRoles(ctx), brought)
	applied, err := catalog.KeepGlobals(ctx, seed, image, doubtful)
	if err != nil || image.Owner == "" { // a source of an old version does not say
		return err
	}
	// The file must not pass a role off as the server's own, because the region may be seeded again before it has dropped it.
	stays := map[string]bool{}
	for _, name := range present.Own {
		stays[name] = true
	}
	for _, name := range doubtful {
		delete(stays, name)
	}
	for _, role := range image.Roles {
		stays[role.Name] = true
	}
	maps.DeleteFunc(applied.Roles, func(_ uint32, name string) bool { return !stays[name] })
	return pgserver.SaveRoles(s.Region, &applied)
}

// noteSeedRoles notes the roles that a seed database has recorded, before that is dropped: the archived log
// brings others than the image. There are none before the image is complete.
func (s *Seeder) noteSeedRoles(ctx context.Context) error {
	seed, err := s.Server.ConnectToSeed(ctx)
	if err != nil {
		return nil
	}
	defer seed.Close(context.WithoutCancel(ctx))
	roles, _ := catalog.ReplicatedRoles(ctx, seed)
	return s.noteRoles(roles)
}

// forgetRoles removes broughtFile, when the database that has recorded its roles is in service.
func (s *Seeder) forgetRoles() {
	if err := os.Remove(s.broughtPath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.Logger.Warn("cannot remove the list of roles that seeding has brought", "err", err)
	}
}
