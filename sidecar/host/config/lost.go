package config

import "slices"

// LeaveOut changes a file's configuration as Record.Without changes a record.
func (c *Config) LeaveOut(lost []string) {
	c.setShared(NewRecord(c.Regions, c.Shared()).Without(lost...).Settings)
	c.Regions = slices.DeleteFunc(slices.Clone(c.Regions), func(r Region) bool { return slices.Contains(lost, r.Name) })
}
