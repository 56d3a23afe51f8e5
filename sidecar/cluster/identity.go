package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/replication/durable"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/cluster/upgrade"
	"quorate/sidecar/postgres/pgserver"
)

// Identity is this sidecar's identity in the cluster. It is written before the sidecar
// votes, and belongs with the log: a region that loses either comes back as a new
// replica.
type Identity struct {
	Cluster    string               `json:"cluster"`
	ClusterID  uint64               `json:"cluster_id"`
	Region     string               `json:"region"`
	ReplicaID  paxosgroup.ReplicaID `json:"replica_id"`
	Life       sidecarpb.Life       `json:"life"`
	Membership []byte               `json:"membership"` // the first one, or that of the entry that added this replica
	Origin     string               `json:"origin"`     // when the cluster was created: the region whose database the others started from
	// LogLevel is the log level with which the cluster was created; 0 in members that joined later.
	LogLevel int `json:"log_level,omitempty"`
	// Founded: the region's first database was set up, or none was needed because the
	// region starts from an image.
	Founded bool `json:"founded"`
	// Began: the log has been created. If it is missing later it was lost, and with it
	// this replica's promises.
	Began bool `json:"began"`
	// Replace says why the database must be replaced by an image, and stay closed until
	// then; empty: it need not be replaced.
	Replace string `json:"replace,omitempty"`
	// Rewind says why transactions in the database must be undone, and it must stay
	// closed until then; empty: nothing must be undone.
	Rewind string `json:"rewind,omitempty"`
	// RewindFrom is the end of the first of them; 0: not known.
	RewindFrom entry.LSN `json:"rewind_from,omitempty"`
	// Defect says in which way such a database differs from the log. Use the method Defective.
	Defect role.Defect `json:"defect,omitempty"`
	// Restored is a reason for Replace which only says that the whole server was set back, with its position of replay.
	Restored string `json:"restored,omitempty"`
	// Raise is nil unless an upgrade has raised the log level of a database here.
	Raise *upgrade.Raise `json:"raise,omitempty"`
	// Directories are those of the further databases, by their oids.
	Directories map[uint32]pgserver.Directory `json:"directories,omitempty"`
	// Intact is the last time that the database was seen to have all its effective commits; nil: never.
	Intact *Intact `json:"intact,omitempty"`
	// Adoption says how the database goes on whose content a recovery has made the cluster's; nil: nothing is left to do.
	Adoption *pgserver.Adoption `json:"adoption,omitempty"`
	// Start counts the starts of this replica. Nonces are random numbers of this start
	// and earlier ones, newest first, with which other replicas recognise a data_dir,
	// or a log, that was restored to an earlier state.
	Start  uint64   `json:"start,omitempty"`
	Nonces []uint64 `json:"nonces,omitempty"`
	// BeganAt is the amount of log that was flushed when each of these starts began.
	BeganAt []uint64 `json:"began_at,omitempty"`
	// BeganOn is the same for each further directory of the log.
	BeganOn [][]peer.Disk `json:"began_on,omitempty"`
	// LeaseDuration is the longest lease that this replica may have granted and
	// forgotten: that of this start, or a longer one of an earlier start.
	LeaseDuration time.Duration `json:"lease_duration,omitempty"`
	// Superseded says which replica knew a later state of this one. This replica never
	// votes again, and the region joins as a new one.
	Superseded string `json:"superseded,omitempty"`
	// Cut: the log has been truncated at least once. From then on one of Checkpoints
	// belongs to its beginning, unless the database came with an image.
	Cut         bool         `json:"cut,omitempty"`
	Checkpoints []Checkpoint `json:"footings,omitempty"`
	// Shards are those beside main.
	Shards []ShardRecord `json:"shards,omitempty"`
	// ReplicationSlots is what main's log says about them up to a slot: see package replicationslots.
	ReplicationSlots json.RawMessage `json:"replication_slots,omitempty"`

	// Recovered is nil unless this replica has taken part in a recovery.
	Recovered *Recovered `json:"recovered,omitempty"`
	// Predecessors are also known to replicas that joined later, so that they can retire a lost region.
	Predecessors []Predecessor `json:"predecessors,omitempty"`

	// Server identifies the server and its database.
	Server *pgserver.Mark `json:"server,omitempty"`
}

const IdentityFile = "identity.json"

// LoadIdentity returns nil and no error if no identity was ever written.
func LoadIdentity(dir string) (*Identity, error) {
	path := filepath.Join(dir, IdentityFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read identity: %w", err)
	}
	var id Identity
	if err := json.Unmarshal(b, &id); err != nil {
		return nil, fmt.Errorf("identity %s is damaged: %w: if the log beside it is lost too, move data_dir away and start again: the region then joins as a new replica", path, err)
	}
	return &id, nil
}

// save writes the identity durably.
func (id *Identity) save(dir string) error {
	b, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteReserved(filepath.Join(dir, IdentityFile), append(b, '\n'))
}
