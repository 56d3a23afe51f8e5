package config

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Record is the cluster record: the regions and the settings that all of them share. It travels
// in the membership of main's group, as YAML with the keys of region.yaml.
type Record struct {
	// Version counts the changes that operators have made.
	Version  int              `yaml:"version"`
	Regions  []RecordedRegion `yaml:"regions"`
	Settings Settings         `yaml:"settings"`
	// FirstAddresses has the first addresses of each name that was ever used, until they change.
	// A file's address for a region counts only while the region is still there.
	FirstAddresses []Region `yaml:"first_addresses"`
}

// Settings are those that all regions share. Config describes them.
type Settings struct {
	PreferredLeader    string    `yaml:"preferred_leader"`
	LeaderHandBack     bool      `yaml:"leader_hand_back"`
	DurabilityRegions  int       `yaml:"durability_regions"`
	RemoteApplyRegions []string  `yaml:"remote_apply_regions,omitempty"`
	EnforcePgHBA       *bool     `yaml:"enforce_pg_hba,omitempty"` // nil: each region's file decides
	Consensus          Consensus `yaml:"consensus"`
}

// Enforces reports whether the settings say that enforce_pg_hba is on.
func (s Settings) Enforces() bool { return s.EnforcePgHBA != nil && *s.EnforcePgHBA }

// RecordedRegion is a region in the record. Its kind is the one that it should have.
type RecordedRegion struct {
	Name      string `yaml:"name"`
	Kind      string `yaml:"kind"`
	Peer      string `yaml:"peer"`
	NATSRoute string `yaml:"nats_route,omitempty"`
	Drained   bool   `yaml:"drained,omitempty"`
	// Leaving: it was removed, but the group of a shard may still count one of Replicas.
	Leaving  bool  `yaml:"leaving,omitempty"`
	Replicas []int `yaml:"replicas,omitempty"`
	// CertifiedSince, in Unix seconds, shuts out the certificates that were valid earlier: those
	// of the machines that had this name before.
	CertifiedSince int64 `yaml:"certified_since,omitempty"`
	// Invitation is there until a new machine has taken its place.
	Invitation *Invitation `yaml:"invitation,omitempty"`
}

// Invitation is the way of a new machine into the cluster. It holds no secret.
type Invitation struct {
	// FirstReplica is the lowest replica id that the machine can get.
	FirstReplica int `yaml:"first_replica"`
	// Token is the fingerprint of the certificate in the token; empty if there is no token.
	Token   string `yaml:"token,omitempty"`
	Expires int64  `yaml:"expires,omitempty"` // in Unix seconds
	// Key is the public key of the first machine that showed the token, and Certificate what the
	// operator has issued for it: DER in base64.
	Key         string `yaml:"key,omitempty"`
	Certificate string `yaml:"certificate,omitempty"`
}

// firstAddressesMax bounds Record.FirstAddresses. Files do not count for further names.
const firstAddressesMax = 64

// NewRecord returns the first record of a cluster with these regions and settings.
// It leaves enforce_pg_hba to the files if that is off, so that an edit of a file can still turn it on.
func NewRecord(regions []Region, settings Settings) *Record {
	if !settings.Enforces() {
		settings.EnforcePgHBA = nil
	}
	r := &Record{Version: 1, Settings: settings}
	for _, region := range regions {
		r.Regions = append(r.Regions, RecordedRegion{Name: region.Name, Kind: region.Kind, Peer: region.Peer, NATSRoute: region.NATSRoute})
	}
	r.Normalize()
	return r
}

// Normalize fills in default kinds, and brings FirstAddresses up to date.
func (r *Record) Normalize() {
	for i := range r.Regions {
		region := &r.Regions[i]
		if region.Kind == "" {
			region.Kind = KindVoter
		}
		at := slices.IndexFunc(r.FirstAddresses, func(first Region) bool { return first.Name == region.Name })
		if at < 0 {
			if len(r.FirstAddresses) < firstAddressesMax {
				r.FirstAddresses = append(r.FirstAddresses, Region{Name: region.Name, Peer: region.Peer, NATSRoute: region.NATSRoute})
			}
			continue
		}
		first := &r.FirstAddresses[at]
		if first.Peer != region.Peer {
			first.Peer = ""
		}
		if first.NATSRoute != region.NATSRoute {
			first.NATSRoute = ""
		}
	}
}

func (r *Record) firstAddress(name string) Region {
	first, _ := (&Config{Regions: r.FirstAddresses}).Listed(name)
	return first
}

// Encode returns what DecodeRecord reads.
func (r *Record) Encode() string { return string(marshal(r)) }

func marshal(v any) []byte {
	var b strings.Builder
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	if err := errors.Join(e.Encode(v), e.Close()); err != nil {
		panic(fmt.Sprintf("config: encode %T: %v", v, err)) // its types are all known
	}
	return []byte(b.String())
}

// DecodeRecord returns nil for the empty text.
func DecodeRecord(text string) (*Record, error) {
	if text == "" {
		return nil, nil
	}
	r := &Record{}
	if err := decodeInto("cluster record", []byte(text), r); err != nil {
		return nil, err
	}
	return r, nil
}

// decodeInto reads a document into the struct that v points to.
func decodeInto(file string, text []byte, v any) error {
	var document yaml.Node
	if err := yaml.Unmarshal(text, &document); err != nil {
		return yamlFault(file, err)
	}
	if len(document.Content) == 0 {
		return &Fault{File: file, Text: "is empty"}
	}
	d := newDecoder(file)
	d.value(document.Content[0], "", reflect.ValueOf(v).Elem())
	errs := make([]error, len(d.faults))
	for i, f := range d.faults {
		errs[i] = f
	}
	return errors.Join(errs...)
}

// Clone returns a copy that shares nothing with r.
func (r *Record) Clone() *Record {
	c := *r
	c.Regions, c.FirstAddresses = slices.Clone(r.Regions), slices.Clone(r.FirstAddresses)
	c.Settings.RemoteApplyRegions = slices.Clone(r.Settings.RemoteApplyRegions)
	if r.Settings.EnforcePgHBA != nil {
		c.Settings.EnforcePgHBA = new(r.Settings.Enforces())
	}
	for i := range c.Regions {
		region := &c.Regions[i]
		region.Replicas = slices.Clone(region.Replicas)
		if region.Invitation != nil {
			region.Invitation = new(*region.Invitation)
		}
	}
	return &c
}

// Region returns the entry with a name; nil if there is none, or no record.
func (r *Record) Region(name string) *RecordedRegion {
	if r == nil {
		return nil
	}
	i := slices.IndexFunc(r.Regions, func(region RecordedRegion) bool { return region.Name == name })
	if i < 0 {
		return nil
	}
	return &r.Regions[i]
}

// Stays reports whether a region is in the record and is not leaving.
func (r *Record) Stays(name string) bool {
	region := r.Region(name)
	return region != nil && !region.Leaving
}

// HasHad reports whether a region with a name is known to have been in the record at some time.
func (r *Record) HasHad(name string) bool { return r != nil && r.firstAddress(name).Name != "" }

// Drained reports whether a region is drained. Without a record none is.
func (r *Record) Drained(name string) bool {
	region := r.Region(name)
	return region != nil && region.Drained
}

// DrainedLast moves the drained regions to the end of a list, which it returns.
func (r *Record) DrainedLast(names []string) []string {
	drained := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !r.Drained(name) })
	return append(slices.DeleteFunc(names, r.Drained), drained...)
}

// Region returns the region as a file would list it.
func (r RecordedRegion) Region() Region {
	return Region{Name: r.Name, Kind: r.Kind, Peer: r.Peer, NATSRoute: r.NATSRoute}
}

// Without returns the record of a cluster that has lost regions for good. Quorums are
// majorities, and no setting names a lost region.
func (r *Record) Without(lost ...string) *Record {
	next := r.Clone()
	next.Version++
	next.Regions = slices.DeleteFunc(next.Regions, func(region RecordedRegion) bool { return slices.Contains(lost, region.Name) })
	s := &next.Settings
	s.RemoteApplyRegions = slices.DeleteFunc(s.RemoteApplyRegions, func(name string) bool { return slices.Contains(lost, name) })
	if slices.Contains(lost, s.PreferredLeader) {
		s.PreferredLeader, s.LeaderHandBack = "", false
	}
	s.Consensus.Phase1Quorum, s.Consensus.Phase2Quorum, s.DurabilityRegions = 0, 0, -1
	voters, databases := Config{Regions: next.Definition().Regions}.voters()
	if k := Durability(voters, databases, voters/2+1, voters/2+1); k < (voters-1)/2 {
		s.DurabilityRegions = k
	}
	return next
}

// Shared returns the settings that all regions share.
func (c *Config) Shared() Settings {
	return Settings{PreferredLeader: c.PreferredLeader, LeaderHandBack: c.LeaderHandBack, DurabilityRegions: c.DurabilityRegions,
		RemoteApplyRegions: c.RemoteApplyRegions, EnforcePgHBA: new(c.EnforcePgHBA), Consensus: c.Consensus}
}

func (c *Config) setShared(s Settings) {
	c.PreferredLeader, c.LeaderHandBack, c.DurabilityRegions = s.PreferredLeader, s.LeaderHandBack, s.DurabilityRegions
	c.RemoteApplyRegions, c.Consensus = s.RemoteApplyRegions, s.Consensus
	if s.EnforcePgHBA != nil {
		c.EnforcePgHBA = *s.EnforcePgHBA
	}
}

// CheckRecord returns all faults that a file would have with the regions and settings of a record.
func (c *Config) CheckRecord(r *Record) error {
	with := *c.With(r)
	inForce := with
	with.Region, with.Regions = "", r.Definition().Regions // this region may be the one that leaves
	for i, region := range with.Regions {
		if offered, _ := inForce.Listed(region.Name); region.NATSRoute == "" {
			with.Regions[i].NATSRoute = offered.NATSRoute
		}
	}
	d := newDecoder("")
	d.regions(with)
	d.quorums(with)
	d.consensus(with)
	d.feed(with)
	errs := make([]error, len(d.faults))
	for i, f := range d.faults {
		for n, region := range with.Regions {
			byName := strings.NewReplacer(fmt.Sprintf("regions[%d].", n), "region "+region.Name+": ", fmt.Sprintf("regions[%d]", n), "region "+region.Name)
			f.Key, f.Text = byName.Replace(f.Key), byName.Replace(f.Text)
		}
		if name, ok := strings.CutSuffix(strings.TrimPrefix(f.Key, "region "), ": nats_route"); ok && strings.HasPrefix(f.Text, "missing") && c.Record().Stays(name) {
			f.Text += ": first run paxosctl member set " + name + " --nats-route HOST:7463"
		}
		errs[i] = errors.New(f.Key + ": " + f.Text)
	}
	return errors.Join(errs...)
}
