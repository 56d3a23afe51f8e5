package config

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"quorate/backup"
	"quorate/backup/store"
	"quorate/sidecar/host/credentials"
)

// Enabled reports whether backups are taken.
func (b Backup) Enabled() bool { return b.Store != "" }

// Open returns the cluster's archive with this region's keys. keeper is nil without TLS. It does
// not touch the store.
func (b Backup) Open(keeper *credentials.Keeper, clusterID uint64) (*backup.Archive, error) {
	st, err := store.Open(b.Store)
	if err != nil {
		return nil, fmt.Errorf("backup.store: %w", err)
	}
	keys := backup.Keys{Unsigned: keeper == nil}
	if keeper != nil {
		keys.Certificate, keys.Roots = keeper.Certificate, keeper.Roots
	}
	if keys.Recipients, err = backup.ParseRecipients(b.Recipients); err != nil {
		return nil, fmt.Errorf("backup.recipients: %w", err)
	}
	if b.IdentityFile != "" {
		if keys.Identities, err = backup.ReadIdentities(b.IdentityFile); err != nil {
			return nil, fmt.Errorf("backup.identity_file: %w", err)
		}
	}
	return backup.New(st, fmt.Sprintf("%016x", clusterID), keys), nil
}

func (d *decoder) backup(b Backup) {
	between(d, "backup.image_every", b.ImageEvery, time.Second, 365*24*time.Hour)
	between(d, "backup.log_every", b.LogEvery, 100*time.Millisecond, time.Hour)
	between(d, "backup.keep", b.Keep, 0, 100*365*24*time.Hour)
	if b.IdentityFile != "" {
		d.absolute("backup.identity_file", b.IdentityFile)
	}
	if _, err := backup.ParseRecipients(b.Recipients); err != nil {
		d.report("backup.recipients", "%v", err)
	}
	if !b.Enabled() {
		if len(b.Recipients) > 0 || b.Plain || b.IdentityFile != "" {
			d.report("backup.store", "missing; give a directory or s3://BUCKET/PREFIX")
		}
		return
	}
	if _, err := store.Open(b.Store); err != nil {
		d.report("backup.store", "%v", err)
	} else if !strings.HasPrefix(b.Store, "s3://") && !filepath.IsAbs(b.Store) {
		d.absolute("backup.store", b.Store)
	}
	switch {
	case len(b.Recipients) == 0 && !b.Plain:
		d.report("backup.recipients", "missing; give a public key (paxosctl backup keygen), or set backup.plain to store rows and password verifiers without encryption")
	case len(b.Recipients) > 0 && b.Plain:
		d.report("backup.plain", "contradicts backup.recipients: remove one of them")
	}
}
