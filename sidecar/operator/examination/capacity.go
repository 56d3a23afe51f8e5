package examination

import (
	"context"
	"fmt"

	"quorate/replication/pgsession"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/status/outage"
)

// Capacity measures the disks of the log and of the server, and says why one could not be measured. db may be nil.
func Capacity(ctx context.Context, cfg *config.Config, db *pgserver.Server) *consolepb.CapacityReply {
	c := &consolepb.CapacityReply{LogBytesMax: int64(cfg.Log.MaxBytes)}
	for _, dir := range cfg.Log.Directories() {
		if disk, err := diskOf(dir); err != nil {
			c.Unknown = append(c.Unknown, fmt.Sprintf("the free space in %s is unknown: %v", dir, err))
		} else if c.LogDisk == nil || disk.Free < c.LogDisk.Free {
			c.LogDisk = disk
		}
	}
	if db == nil {
		return c
	}
	var err error
	if c.ServerDisk, err = diskOfServer(ctx, db); err != nil {
		c.Unknown = append(c.Unknown, "the free space of PostgreSQL is unknown: "+outage.Plain(outage.Server(cfg.Region, err)))
	}
	return c
}

func diskOfServer(ctx context.Context, db *pgserver.Server) (*consolepb.Disk, error) {
	conn, err := db.ConnectToServer(ctx, purpose.Console)
	if err != nil {
		return nil, err
	}
	defer pgsession.Close(conn)
	dir, err := dataDirectory(ctx, conn)
	if err != nil {
		return nil, err
	}
	return diskOf(dir)
}
