// Package savedroles keeps the leader's roles and settings, as this region last applied them, in
// data_dir/roles.json. They outlive the database when it is replaced.
package savedroles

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

// file in data_dir holds what was applied last. It contains password verifiers, as
// the log does.
const file = "roles.json"

// HasLed is in file from when a region leads main until it applies a State again.
var HasLed = &catalog.AppliedGlobals{Mark: -1}

func Save(cfg *config.Config, applied *catalog.AppliedGlobals) error {
	b, err := json.Marshal(applied)
	if err != nil {
		return err
	}
	return durable.WriteBytes(filepath.Join(cfg.DataDir, file), b)
}

// OfFormerLeader returns all roles of a server whose region led main last, and none otherwise. It
// has sent them all, so those that the next leader lacks were never acknowledged. The database
// that would tell is closed when it is replaced.
func OfFormerLeader(ctx context.Context, cfg *config.Config, conn *pgx.Conn) (roles []string, err error) {
	saved, err := Load(cfg)
	if err != nil || saved.Mark != HasLed.Mark || !cfg.ReplicateRoles {
		return nil, nil
	}
	err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT rolname::text FROM pg_catalog.pg_roles WHERE oid >= 16384)").Scan(&roles)
	return roles, err
}

// Load returns what was saved last. The error is fs.ErrNotExist if nothing was.
func Load(cfg *config.Config) (saved catalog.AppliedGlobals, err error) {
	b, err := os.ReadFile(filepath.Join(cfg.DataDir, file))
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	return saved, err
}
