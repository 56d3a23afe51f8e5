package pgserver

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/durable"
	"quorate/sidecar/config"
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

// UnacknowledgedRoles returns the roles of a server that must go unless the leader has them. The database that
// would tell is closed when it is replaced.
//
// A region that led main last has sent all its roles, so those that the next leader lacks were never acknowledged.
// In any other region, these are the roles that were created since it applied a State.
func UnacknowledgedRoles(ctx context.Context, cfg *config.Config, conn *pgx.Conn) ([]string, error) {
	saved, err := LoadRoles(cfg)
	if err != nil || !cfg.ReplicateRoles {
		return nil, nil
	}
	var present map[uint32]string
	if err := conn.QueryRow(ctx, "SELECT coalesce(jsonb_object_agg(oid, rolname), '{}') FROM pg_catalog.pg_roles WHERE oid >= 16384").Scan(&present); err != nil {
		return nil, fmt.Errorf("list the roles of the server: %w", err)
	}
	if saved.Mark == RolesOfLeader.Mark {
		return slices.Sorted(maps.Values(present)), nil
	}
	return createdSince(saved.Roles, present), nil
}

// createdSince names the roles that a server has got since it had those of before. If no role has kept its oid and
// its name, it may be another server, whose roles are its own.
func createdSince(before, present map[uint32]string) (created []string) {
	sameServer := false
	for oid, name := range present {
		sameServer = sameServer || before[oid] == name
		if before[oid] == "" {
			created = append(created, name)
		}
	}
	if !sameServer {
		return nil
	}
	slices.Sort(created)
	return created
}

// LoadRoles returns what was saved last. The error is fs.ErrNotExist if nothing was.
func LoadRoles(cfg *config.Config) (saved catalog.AppliedGlobals, err error) {
	b, err := os.ReadFile(filepath.Join(cfg.DataDir, rolesFile))
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	return saved, err
}
