package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"quorate/paxosgroup"
	"quorate/replication/durable"
	"quorate/sidecar/host/config"
)

// RecordFile in data_dir has a copy of the newest record, for the time before the log is read.
const RecordFile = "record.json"

type savedRecord struct {
	ClusterID  uint64 `json:"cluster_id"`
	Membership []byte `json:"membership"`
}

// Directory puts the newest cluster record in force that this region has heard of, from its own
// log or from another region.
type Directory struct {
	cfg     *config.Config
	inForce *config.Directory

	mu        sync.Mutex
	clusterID uint64
	newest    paxosgroup.Membership // of main's group, with a record; zero: none is known
}

// OpenDirectory makes cfg.Current follow the record. id may be nil.
func OpenDirectory(cfg *config.Config, id *Identity) (*Directory, error) {
	d := &Directory{cfg: cfg, inForce: config.NewDirectory(cfg)}
	if id == nil {
		return d, nil
	}
	path := filepath.Join(cfg.DataDir, RecordFile)
	var saved savedRecord
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	} else if err == nil {
		err = json.Unmarshal(text, &saved)
	}
	if saved.ClusterID != id.ClusterID || saved.Membership == nil { // the file is missing, or from before a recovery
		saved.Membership = id.Membership
	}
	var m paxosgroup.Membership
	if err == nil && len(saved.Membership) > 0 {
		m, err = paxosgroup.DecodeMembership(saved.Membership)
	}
	if err == nil {
		_, err = d.set(id.ClusterID, m)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w: it is only a copy, so remove it and start again", path, err)
	}
	return d, nil
}

// Take puts the record of a chosen membership in force, unless a newer one is known. An error
// in saving it leaves it in force.
func (d *Directory) Take(clusterID uint64, m paxosgroup.Membership) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if news, err := d.set(clusterID, m); !news {
		return err
	}
	text, err := json.Marshal(savedRecord{ClusterID: clusterID, Membership: paxosgroup.EncodeMembership(m)})
	if err != nil {
		return err
	}
	return durable.WriteBytes(filepath.Join(d.cfg.DataDir, RecordFile), text)
}

func (d *Directory) set(clusterID uint64, m paxosgroup.Membership) (news bool, err error) {
	if m.Record == "" || d.newest.Record != "" && clusterID == d.clusterID && m.Epoch <= d.newest.Epoch {
		return false, nil
	}
	record, err := config.DecodeRecord(m.Record)
	if err != nil {
		return false, err
	}
	d.clusterID, d.newest = clusterID, m
	d.inForce.Set(record)
	return true, nil
}

// Newest returns the membership whose record is in force; it is zero while the files rule.
func (d *Directory) Newest() paxosgroup.Membership {
	if d == nil {
		return paxosgroup.Membership{}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.newest
}

// Peers returns the addresses of all replicas that any group here may have to reach. st is the
// status of main's. They include the members that joined while this region was away, one of
// which may lead, and those that main has removed and another shard still counts.
func (d *Directory) Peers(st paxosgroup.Status) map[paxosgroup.ReplicaID]string {
	members, contacts := st.Membership, slices.Clone(st.Contacts)
	if newest := d.Newest(); newest.Epoch > members.Epoch {
		members, contacts = newest, append(contacts, newest.All()...)
	}
	if record := d.cfg.Record(); record != nil {
		for _, r := range record.Regions {
			for _, id := range r.Replicas {
				contacts = append(contacts, paxosgroup.Member{ID: paxosgroup.ReplicaID(id), Region: r.Name})
			}
		}
	}
	return PeerAddresses(d.cfg, members, contacts)
}
