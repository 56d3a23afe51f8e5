package pgserver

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
	"quorate/sidecar/host/config"
)

// rolesFile in data_dir holds the leader's roles and settings, as this region last applied them, so
// that they outlive the database when it is replaced. It contains password verifiers, as the log does.
const rolesFile = "roles.json"

// RolesOfLeader is in rolesFile from when a region leads main until it applies a State again.
var RolesOfLeader = &catalog.AppliedGlobals{Mark: -1}

// SaveRoles records the roles and settings that this region has applied.
func SaveRoles(cfg *config.Config, applied *catalog.AppliedGlobals) error {
	b, err := json.Marshal(applied)
	if err != nil {
		return err
	}
	return durable.WriteBytes(filepath.Join(cfg.DataDir, rolesFile), b)
}

// ServerRoles divides the roles of a server whose database is replaced.
type ServerRoles struct {
	Own   []string // were there before the region joined, and stay
	Other []string // must go unless the leader has them
}

// DivideRoles reads the roles of a server, and divides them by rolesFile, because the database that would tell is
// closed when it is replaced. last is the server on which the region has last run; nil: there was none.
func DivideRoles(ctx context.Context, cfg *config.Config, conn *pgx.Conn, last *Mark) (ServerRoles, error) {
	saved, err := RolesBeforeSeeding(cfg)
	if err != nil {
		return ServerRoles{}, err
	}
	var present map[uint32]string
	var system string
	err = conn.QueryRow(ctx, `SELECT coalesce(jsonb_object_agg(oid, rolname), '{}'), (SELECT system_identifier::text FROM pg_catalog.pg_control_system())
		FROM pg_catalog.pg_roles WHERE oid >= 16384`).Scan(&present, &system)
	if err != nil {
		return ServerRoles{}, fmt.Errorf("list the roles of the server: %w", err)
	}
	return divideRoles(saved, present, last != nil && last.System == system), nil
}

// RolesBeforeSeeding returns what rolesFile holds; nil if there is none, or roles are not replicated.
func RolesBeforeSeeding(cfg *config.Config) (*catalog.AppliedGlobals, error) {
	saved, err := LoadRoles(cfg)
	switch {
	case !cfg.ReplicateRoles || errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("cannot tell which roles of this server the cluster has dropped: %w; remove %s, and after seeding drop the roles that the leader lacks",
			err, filepath.Join(cfg.DataDir, rolesFile))
	}
	return &saved, nil
}

// divideRoles counts a role as the server's own only if the last State did not have it, and it was not created since.
// A region that led main last has sent all its roles. Oids tell nothing if the server may be another one.
func divideRoles(saved *catalog.AppliedGlobals, present map[uint32]string, sameServer bool) (roles ServerRoles) {
	if saved == nil {
		return ServerRoles{Own: slices.Sorted(maps.Values(present))}
	}
	for oid, name := range present {
		sameServer = sameServer || saved.Roles[oid] == name
	}
	sent := map[string]bool{}
	for _, role := range saved.State.Roles {
		sent[role.Name] = true
	}
	for _, oid := range slices.Sorted(maps.Keys(present)) {
		name, was := present[oid], saved.Roles[oid]
		if saved.Mark == RolesOfLeader.Mark || sent[name] || sameServer && (was == "" || sent[was]) {
			roles.Other = append(roles.Other, name)
		} else {
			roles.Own = append(roles.Own, name)
		}
	}
	return roles
}

// LoadRoles returns what was saved last. The error is fs.ErrNotExist if nothing was.
func LoadRoles(cfg *config.Config) (saved catalog.AppliedGlobals, err error) {
	b, err := os.ReadFile(filepath.Join(cfg.DataDir, rolesFile))
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	return saved, err
}
