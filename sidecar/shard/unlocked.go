package shard

// AllUnlocked is All for callers that must not wait for the monitor. They may use only the shards' names, groups and peers.
func (set *Set) AllUnlocked() []*Shard { return *set.forEngine.Load() }
