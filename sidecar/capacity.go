package sidecar

import (
	"context"

	"golang.org/x/sys/unix"

	"quorate/sidecar/console/consolepb"
	"quorate/sidecar/pgserver/purpose"
)

// capacity returns what can run out in this region. What cannot be measured is left out: paxosctl doctor says why.
func (b *backend) capacity(ctx context.Context) *consolepb.CapacityReply {
	c := &consolepb.CapacityReply{LogBytesMax: int64(b.cfg.Log.MaxBytes)}
	if p, err := b.serving(); err == nil {
		c.LogBytes = p.main.Disk().Bytes()
	}
	if keeper := b.regions.Keeper(); keeper != nil {
		c.CertificateExpires = keeper.Expires().Unix()
	}
	for _, dir := range b.cfg.Log.Directories() {
		if disk, err := diskOf(dir); err == nil && (c.LogDisk == nil || disk.Free < c.LogDisk.Free) {
			c.LogDisk = disk
		}
	}
	if b.db == nil {
		return c
	}
	if conn, err := b.db.ConnectToServer(ctx, purpose.Console); err == nil {
		defer conn.Close(context.WithoutCancel(ctx))
		var dir string
		if conn.QueryRow(ctx, "SELECT current_setting('data_directory')").Scan(&dir) == nil {
			c.ServerDisk, _ = diskOf(dir)
		}
	}
	return c
}

func diskOf(dir string) (*consolepb.Disk, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return nil, err
	}
	return &consolepb.Disk{Free: int64(st.Bavail) * int64(st.Bsize), Size: int64(st.Blocks) * int64(st.Bsize)}, nil
}
