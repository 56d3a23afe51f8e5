package pgserver

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"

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

// RolesOfFormerLeader returns all roles of a server whose region led main last, and none otherwise. It
// has sent them all, so those that the next leader lacks were never acknowledged. The database
// that would tell is closed when it is replaced.
func RolesOfFormerLeader(ctx context.Context, cfg *config.Config, conn *pgx.Conn) (roles []string, err error) {
	saved, err := LoadRoles(cfg)
	if err != nil || saved.Mark != RolesOfLeader.Mark || !cfg.ReplicateRoles {
		return nil, nil
	}
	err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT rolname::text FROM pg_catalog.pg_roles WHERE oid >= 16384)").Scan(&roles)
	return roles, err
}

// LoadRoles returns what was saved last. The error is fs.ErrNotExist if nothing was.
func LoadRoles(cfg *config.Config) (saved catalog.AppliedGlobals, err error) {
	b, err := os.ReadFile(filepath.Join(cfg.DataDir, rolesFile))
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	return saved, err
}
