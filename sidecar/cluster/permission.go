package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"quorate/replication/durable"
	"quorate/sidecar/host/config"
)

// A cluster with a record outgrows its files. If the regions that a file lists have lost their disks,
// they look like a new cluster, while the real one goes on without them. So creating one needs a
// permission that is lost with the disk, and is used up.

// PermissionFile in data_dir lets the first region of a file with cluster_record create a cluster.
const PermissionFile = "create-cluster"

// PermitCreation writes PermissionFile.
func PermitCreation(dataDir string) error {
	if err := os.MkdirAll(dataDir, 0o700); err != nil {
		return err
	}
	return durable.WriteBytes(filepath.Join(dataDir, PermissionFile), nil)
}

// PermitCommand is PermitCreation for an operator.
func PermitCommand(dataDir string) string {
	return fmt.Sprintf("sudo install -d -m 0700 -o postgres %s && sudo touch %s", dataDir, filepath.Join(dataDir, PermissionFile))
}

func mayCreate(dataDir string) bool {
	_, err := os.Stat(filepath.Join(dataDir, PermissionFile))
	return err == nil
}

func usePermission(dataDir string) error {
	if err := os.Remove(filepath.Join(dataDir, PermissionFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// listenFor is how long a region waits for calls before it creates a cluster with a record. The members of a
// cluster that has outgrown the region's file call its address every second.
const listenFor = 3 * time.Second

// mayNotCreate says why a region without an identity does not create a cluster yet; empty if it may.
func (m *Member) mayNotCreate() string {
	if !m.cfg.ClusterRecord {
		return ""
	}
	callers := m.peers.Callers().members()
	if len(callers) > 0 { // the cluster goes on if its calls cease
		m.outgrown = strings.Join(callers, ", ")
		if err := usePermission(m.dataDir); err != nil {
			return err.Error()
		}
	}
	switch permitted := mayCreate(m.dataDir); {
	case !permitted && m.outgrown != "":
		return fmt.Sprintf("cluster %s exists already, so this region creates no cluster: its address was called by %s. If it has lost its disk, "+
			"add a member to regions in region.yaml and restart the sidecar", m.cfg.Cluster, m.outgrown)
	case !permitted:
		return notPermitted(m.cfg)
	case time.Since(m.listening) < listenFor:
		return "listening for regions of an existing cluster, before a new one is created"
	}
	return ""
}

func notPermitted(cfg *config.Config) string {
	return fmt.Sprintf("no region in region.yaml is a member, and this one creates no cluster without permission. If it has lost its disk, "+
		"add a member to regions and restart the sidecar. For a new cluster, run: touch %s", filepath.Join(cfg.DataDir, PermissionFile))
}

// MayCreateAgain says how this region's file could create a second cluster after a loss that the
// real one survives; empty if it cannot.
func MayCreateAgain(cfg *config.Config) string {
	file := cfg.File()
	if cfg.Record() == nil || file.ClusterRecord || file.Regions[0].Name != cfg.Region {
		return ""
	}
	listed, voters, lost := regionNames(file), 0, 0
	for _, r := range cfg.Staying() {
		if !r.Votes() {
			continue
		}
		if voters++; slices.Contains(listed, r.Name) {
			lost++
		}
	}
	if 2*lost >= voters {
		return ""
	}
	return "region.yaml lists only " + strings.Join(listed, ", ") + ", and lacks cluster_record: after the loss of those disks this region would create a second cluster"
}
