package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"quorate/deploy/sandbox/postgres"
)

// Options say what Up shall run. What is nil is as it was recorded, or the
// default in a new sandbox.
type Options struct {
	Dir     string  // made if missing
	Regions *int    // 5; fixed for the life of the sandbox
	WAN     *string // WANNone
	OTLP    *string // an OTLP/gRPC endpoint for the sidecars' traces; "" is none
	Jaeger  *bool   // run Jaeger and send the traces there
	Feed    *bool   // publish the change feed
	Backup  *bool   // keep backups: see BackupSource
	TLS     *bool   // true in a new sandbox: the sidecars' ports need certificates
	// OrdinaryRole: the sidecars log in as a role that is no superuser, and take one on
	// where they need it.
	OrdinaryRole *bool
	// Witnesses, Learners and Gateways name the regions of these kinds; like the quorums they
	// are fixed once the sandbox is made.
	Witnesses         []string
	Learners          []string
	Gateways          []string
	Phase1, Phase2    *int
	DurabilityRegions *int
	// Settings are laid over each sidecar's configuration, by their dotted keys;
	// a key that begins with a region's name and a colon is for that one only.
	Settings map[string]string

	// QuorateBin is the daemon, started as `quorate run --config FILE`. Empty:
	// $QUORATE_BIN, else the one beside this executable.
	QuorateBin string
	// PostgresBin is the directory of PostgreSQL's programs; empty: see postgres.BinDir.
	PostgresBin string
	// PostgresSettings go to every server, on its command line.
	PostgresSettings map[string]string
	// Wear, if not nil, makes the servers old ones. Each region adds its name to the seed.
	Wear *postgres.Wear
	// Progress, if not nil, is told what is being done, a line at a time.
	Progress func(line string)
}

// describe returns the recorded description with the options laid over it, or a
// new one.
func describe(dir string, o Options) (*Description, error) {
	d, err := Load(dir)
	if errors.Is(err, ErrNoSandbox) {
		root, err := postgresRoot(dir)
		if err != nil {
			return nil, err
		}
		d = &Description{Version: descriptionVersion, Cluster: clusterName, WAN: WANNone, TLS: true, PostgresRoot: root}
		if d.Regions, err = o.newRegions(); err != nil {
			return nil, err
		}
		if o.Phase1 != nil {
			d.Phase1 = *o.Phase1
		}
		if o.Phase2 != nil {
			d.Phase2 = *o.Phase2
		}
		d.DurabilityRegions = o.DurabilityRegions
	} else if err != nil {
		return nil, err
	}
	if o.Regions != nil && *o.Regions != len(d.Regions) {
		return nil, fmt.Errorf("regions: the sandbox in %s has %d, which cannot be changed: use another --dir, or remove it with `paxosctl dev down --remove --dir %[1]s`", dir, len(d.Regions))
	}
	if fixed := o.fixedDiffers(d); len(fixed) > 0 {
		return nil, fmt.Errorf("%s: fixed when the sandbox in %s was created: use another --dir, or remove it with `paxosctl dev down --remove --dir %[2]s`", strings.Join(fixed, ", "), dir)
	}
	if o.WAN != nil {
		d.WAN = *o.WAN
	}
	if o.Settings != nil {
		d.Settings = o.Settings
	}
	if o.Jaeger != nil {
		d.Jaeger = *o.Jaeger
	}
	if o.OTLP != nil {
		d.OTLP = *o.OTLP
	}
	if o.Feed != nil {
		d.Feed = *o.Feed
	}
	if o.Backup != nil {
		d.Backup = *o.Backup
	}
	if o.OrdinaryRole != nil {
		d.OrdinaryRole = *o.OrdinaryRole
	}
	if o.TLS != nil {
		d.TLS = *o.TLS
	}
	return d, checkWAN(d.WAN, len(d.Regions))
}

// kinds returns the names of the regions that are no voters, by their kinds.
func (o Options) kinds() map[string][]string {
	return map[string][]string{KindWitness: o.Witnesses, KindLearner: o.Learners, KindGateway: o.Gateways}
}

// newRegions returns the regions of a new sandbox.
func (o Options) newRegions() ([]*RegionDescription, error) {
	count := regionsDefault
	if o.Regions != nil {
		count = *o.Regions
	} else if o.WAN != nil {
		count = cmp.Or(listedPlaces(*o.WAN), count)
	}
	if count < 1 || count > RegionsMax {
		return nil, fmt.Errorf("regions: %d is not between 1 and %d", count, RegionsMax)
	}
	d := &Description{}
	for i := range count {
		d.Regions = append(d.Regions, &RegionDescription{Name: fmt.Sprintf("r%d", i+1)})
	}
	for kind, names := range o.kinds() {
		for _, name := range names {
			r, err := d.Region(name)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", kind, err)
			}
			if r.Kind != "" {
				return nil, fmt.Errorf("region %s is named as %s and as %s", name, r.Kind, kind)
			}
			r.Kind = kind
		}
	}
	return d.Regions, nil
}

// MayLead returns nil if a region of the sandbox that the options describe, recorded or new,
// can lead.
func (o Options) MayLead(region string) error {
	d, err := Load(o.Dir)
	if errors.Is(err, ErrNoSandbox) {
		d = &Description{}
		d.Regions, err = o.newRegions()
	}
	if err != nil {
		return err
	}
	r, err := d.Region(region)
	if err == nil && r.Kind != "" {
		err = fmt.Errorf("region %s is a %s, which never leads", region, r.Kind)
	}
	return err
}

// fixedDiffers tells which of the options given, of those that a sandbox keeps
// for its life, are not its own.
func (o Options) fixedDiffers(d *Description) (out []string) {
	for kind, names := range o.kinds() {
		for _, name := range names {
			if r, err := d.Region(name); err != nil || r.Kind != kind {
				out = append(out, "--"+kind+" "+name)
			}
		}
	}
	if o.Phase1 != nil && *o.Phase1 != d.Phase1 {
		out = append(out, "--phase1")
	}
	if o.Phase2 != nil && *o.Phase2 != d.Phase2 {
		out = append(out, "--phase2")
	}
	if o.DurabilityRegions != nil && (d.DurabilityRegions == nil || *o.DurabilityRegions != *d.DurabilityRegions) {
		out = append(out, "--durability-regions")
	}
	slices.Sort(out)
	return out
}

// differs tells which of the options given are not those of a running sandbox.
func (o Options) differs(d *Description) []string {
	var out []string
	if o.Regions != nil && *o.Regions != len(d.Regions) {
		out = append(out, "--regions")
	}
	if o.WAN != nil && *o.WAN != d.WAN {
		out = append(out, "--wan")
	}
	if o.OTLP != nil && *o.OTLP != d.OTLP {
		out = append(out, "--otlp")
	}
	if o.Jaeger != nil && *o.Jaeger != d.Jaeger {
		out = append(out, "--jaeger")
	}
	if o.Feed != nil && *o.Feed != d.Feed {
		out = append(out, "--feed")
	}
	if o.Backup != nil && *o.Backup != d.Backup {
		out = append(out, "--backup")
	}
	out = append(out, o.fixedDiffers(d)...)
	return out
}

// CheckRunning compares the options with those of the sandbox that runs in
// o.Dir: an error names what a running sandbox cannot take up.
func (o Options) CheckRunning() error {
	d, err := Load(o.Dir)
	if err != nil {
		return err
	}
	if o.Regions != nil && *o.Regions != len(d.Regions) {
		return fmt.Errorf("%w with %d regions, which cannot be changed: use another --dir, or remove it with `paxosctl dev down --remove --dir %s`", ErrRunning, len(d.Regions), o.Dir)
	}
	if diff := o.differs(d); len(diff) > 0 {
		return fmt.Errorf("%w with other settings of %s: `paxosctl dev down --dir %s` first", ErrRunning, strings.Join(diff, ", "), o.Dir)
	}
	return nil
}
