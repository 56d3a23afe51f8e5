package config

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
)

// Common returns, by key, the settings that must be equal in all regions and that no cluster record keeps equal. A
// setting that has no effect in this region is left out. What is long or may hold a password is given as a digest.
func (c *Config) Common() map[string]string {
	settings := map[string]string{}
	put := func(key string, value any) { settings[key] = fmt.Sprint(value) }
	if c.Record() == nil {
		for _, s := range c.Current().Shared().List() {
			put(s.Key, s.Value)
		}
	}
	if !c.Record().decidesEnforcement() {
		put(enforcementKey, c.EnforcePgHBA)
	}
	if !c.Own().HasDatabase() {
		return settings
	}
	put("replicate_roles", c.ReplicateRoles)
	put("stall_timeout", c.StallTimeout)
	put("verify.every", c.Verify.Every)
	if put("feed.enabled", c.Feed.Enabled); c.Feed.Enabled {
		if put("feed.external_url", ""); c.Feed.ExternalURL != "" {
			put("feed.external_url", "a URL") // each region may name its nearest server of one NATS cluster
		}
		put("feed.max_age", c.Feed.MaxAge)
		put("feed.max_bytes", int64(c.Feed.MaxBytes))
	}
	if put("backup.store", digestOf(c.Backup.Store)); c.Backup.Enabled() {
		put("backup.recipients", digestOf(strings.Join(slices.Sorted(slices.Values(c.Backup.Recipients)), " ")))
		put("backup.plain", c.Backup.Plain)
		put("backup.image_every", c.Backup.ImageEvery)
		put("backup.log_every", c.Backup.LogEvery)
		put("backup.keep", c.Backup.Keep)
	}
	return settings
}

func digestOf(value string) string {
	if value == "" {
		return ""
	}
	return fmt.Sprintf("a value with the digest %.4x", sha256.Sum256([]byte(value)))
}
