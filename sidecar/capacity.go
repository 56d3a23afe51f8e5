package sidecar

import (
	"context"
	"fmt"

	"quorate/replication/pgsession"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/operator/examination"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// capacity returns what can run out in this region, and says why a disk could not be measured.
func (b *backend) capacity(ctx context.Context) *consolepb.CapacityReply {
	c := &consolepb.CapacityReply{LogBytesMax: int64(b.cfg.Log.MaxBytes)}
	if p, err := b.serving(); err == nil {
		c.LogBytes = p.main.Space().Disk().Bytes()
	}
	if keeper := b.regions.Keeper(); keeper != nil {
		c.CertificateExpires = keeper.Expires().Unix()
	}
	for _, dir := range b.cfg.Log.Directories() {
		if disk, err := examination.DiskOf(dir); err != nil {
			c.Unknown = append(c.Unknown, fmt.Sprintf("the free space in %s is unknown: %v", dir, err))
		} else if c.LogDisk == nil || disk.Free < c.LogDisk.Free {
			c.LogDisk = disk
		}
	}
	if b.db == nil {
		return c
	}
	var err error
	if c.ServerDisk, err = b.diskOfServer(ctx); err != nil {
		c.Unknown = append(c.Unknown, fmt.Sprintf("the free space of PostgreSQL is unknown: %v", err))
	}
	return c
}

func (b *backend) diskOfServer(ctx context.Context) (*consolepb.Disk, error) {
	conn, err := b.db.ConnectToServer(ctx, purpose.Console)
	if err != nil {
		return nil, err
	}
	defer pgsession.Close(conn)
	dir, err := examination.DataDirectory(ctx, conn)
	if err != nil {
		return nil, err
	}
	return examination.DiskOf(dir)
}
