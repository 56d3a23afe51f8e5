package config

import (
	"slices"
	"sync"
	"sync/atomic"
)

// Directory holds the regions and shared settings that are in force, and announces changes.
// They are the file's until the cluster has a record.
type Directory struct {
	file *Config
	now  atomic.Pointer[Config]

	mu      sync.Mutex
	changed chan struct{} // closed and replaced when now changes
}

// NewDirectory makes cfg.Current follow the directory that it returns. Call it before cfg is shared.
func NewDirectory(cfg *Config) *Directory {
	file := *cfg
	file.directory = nil
	d := &Directory{file: &file, changed: make(chan struct{})}
	d.now.Store(d.file)
	cfg.directory = d
	return d
}

// Set puts a record in force. The caller must not change it afterwards.
func (d *Directory) Set(r *Record) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.now.Store(d.file.With(r))
	close(d.changed)
	d.changed = make(chan struct{})
}

// Current returns the configuration in force: the file's, with the regions and shared settings
// of the cluster record if there is one. The result never changes.
func (c *Config) Current() *Config {
	if c.directory == nil {
		return c
	}
	return c.directory.now.Load()
}

// Changed returns a channel that is closed when Current next returns something else. Take it
// before calling Current.
func (c *Config) Changed() <-chan struct{} {
	if c.directory == nil {
		return nil
	}
	c.directory.mu.Lock()
	defer c.directory.mu.Unlock()
	return c.directory.changed
}

// Record returns the cluster record in force, which must not be changed; nil if the files rule.
func (c *Config) Record() *Record { return c.Current().record }

// File returns what region.yaml says.
func (c *Config) File() *Config {
	if c.directory == nil {
		return c
	}
	return c.directory.file
}

// With returns the configuration that is in force under a record. It lists the regions that are
// leaving, whose votes may still be needed, and this region even if it was removed.
func (c *Config) With(r *Record) *Config {
	file := c.File()
	now := *file
	now.record, now.Regions = r, nil
	now.setShared(r.Settings)
	for _, recorded := range r.Regions {
		region := recorded.Region()
		// A file may know a better way to a region, such as a relay, but not to one that has moved.
		if offered, ok := file.Listed(region.Name); ok {
			first := r.firstAddress(region.Name)
			if first.Peer == region.Peer {
				region.Peer = offered.Peer
			}
			if first.NATSRoute == region.NATSRoute && offered.NATSRoute != "" {
				region.NATSRoute = offered.NATSRoute
			}
		}
		now.Regions = append(now.Regions, region)
	}
	if r.Region(file.Region) == nil {
		now.Regions = append(now.Regions, file.Own())
	}
	return &now
}

// Listed returns the entry of Regions with a name.
func (c *Config) Listed(name string) (Region, bool) {
	i := slices.IndexFunc(c.Regions, func(r Region) bool { return r.Name == name })
	if i < 0 {
		return Region{}, false
	}
	return c.Regions[i], true
}

// ListsGateway reports whether the region with a name is a gateway, according to the regions in force.
func (c *Config) ListsGateway(name string) bool {
	r, _ := c.Current().Listed(name)
	return r.IsGateway()
}

// Staying returns the regions in force without those that are being removed, or were.
func (c *Config) Staying() []Region {
	now := c.Current()
	if now.record == nil {
		return now.Regions
	}
	return slices.DeleteFunc(slices.Clone(now.Regions), func(r Region) bool { return !now.record.Stays(r.Name) })
}

// Names returns the names of the regions in force that pass a test; of all, if it is nil.
func (c *Config) Names(test func(Region) bool) (names []string) {
	for _, r := range c.Current().Regions {
		if test == nil || test(r) {
			names = append(names, r.Name)
		}
	}
	return names
}

// Others returns the names of all regions but this one.
func (c *Config) Others() []string { return c.Names(func(r Region) bool { return r.Name != c.Region }) }
