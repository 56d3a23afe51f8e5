// Package clients remembers who the gateways' clients of this region's server are, which sees only the sidecar's
// address. The gateway records each session here, and package sqlviews copies the records to quorate.clients.
//
// A login waits for none of that. What has to be exact from a session's first statement on, quorate.client_addr(),
// travels in the start-up packet instead: see Registry.Setting.
//
// Wait is what a transfer of leadership and the gateway know of their wait for these clients.
package clients

import (
	"maps"
	"sync"

	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// recordsMax bounds the records while nothing publishes them. No server has that many backends.
const recordsMax = 1 << 18

// Version counts the sessions that were opened. The zero value precedes all.
type Version uint64

// Registry has the newest client of each backend. The zero value is ready for use.
type Registry struct {
	mu       sync.Mutex
	version  Version
	records  map[uint32]record // by process
	settings map[entry.Database]string
}

type record struct {
	catalog.Client
	database entry.Database // 0: the first one, or one that is not replicated
	version  Version
}

// SetKey takes the key of a replicated database, which changes with each new copy.
func (r *Registry) SetKey(database entry.Database, key []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.settings == nil {
		r.settings = map[entry.Database]string{}
	}
	r.settings[database] = catalog.ClientSetting(key)
}

// Setting returns catalog.ClientSetting for a replicated database, or "" if its key is not known yet.
func (r *Registry) Setting(database entry.Database) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.settings[database]
}

// Opened records that a client has got a backend.
func (r *Registry) Opened(database entry.Database, c catalog.Client) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.records == nil {
		r.records = map[uint32]record{}
	}
	if len(r.records) >= recordsMax {
		maps.DeleteFunc(r.records, func(_ uint32, old record) bool { return old.version+recordsMax/2 < r.version })
	}
	r.version++
	r.records[c.Process] = record{c, database, r.version}
}

// Has reports whether a client has got a backend.
func (r *Registry) Has(process uint32) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, has := r.records[process]
	return has
}

// Since returns the clients that have come after a version, and the present version. The first database
// gets all of them, and a further one its own.
func (r *Registry) Since(seen Version, database entry.Database) (newer []catalog.Client, now Version) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if seen == r.version {
		return nil, seen
	}
	for _, one := range r.records {
		if one.version > seen && (database == 0 || one.database == database) {
			newer = append(newer, one.Client)
		}
	}
	return newer, r.version
}

// Prune forgets the clients up to a version whose processes were not running at some time after it.
func (r *Registry) Prune(upTo Version, running []uint32) {
	runs := make(map[uint32]bool, len(running))
	for _, process := range running {
		runs[process] = true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.records, func(process uint32, one record) bool { return one.version <= upTo && !runs[process] })
}
