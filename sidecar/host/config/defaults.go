package config

// Some defaults depend on the release that has created the cluster, because an upgrade must not change what programs rely on.

// SetFoundedAt sets what FoundedAt returns.
func (d *Directory) SetFoundedAt(logLevel int) { d.file.foundedAt.Store(int64(logLevel)) }

// FoundedAt returns the log level at which the cluster was created. It returns 0 if that was below level 15, and until the
// region is a member.
func (c *Config) FoundedAt() int {
	if c.foundedAt == nil {
		return 0
	}
	return int(c.foundedAt.Load())
}
