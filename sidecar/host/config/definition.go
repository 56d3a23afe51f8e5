package config

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Definition is the part of the record that operators write: what paxosctl cluster export
// prints, and cluster apply reads.
type Definition struct {
	// Version is that of the record which it is meant to replace; 0: any.
	Version  int      `yaml:"version,omitempty"`
	Regions  []Region `yaml:"regions"`
	Settings Settings `yaml:"settings"`
}

// Definition returns the regions that stay, and the settings.
func (r *Record) Definition() Definition {
	d := Definition{Version: r.Version, Settings: r.Settings}
	for _, region := range r.Regions {
		if !region.Leaving {
			d.Regions = append(d.Regions, region.Region())
		}
	}
	return d
}

// Encode returns what ParseDefinition reads.
func (d Definition) Encode() []byte { return marshal(d) }

// ParseDefinition reads a definition. What it leaves out has its default, except that enforce_pg_hba is then nil.
func ParseDefinition(file string, text []byte) (Definition, error) {
	d := Definition{Settings: new(Default()).Shared()}
	d.Settings.EnforcePgHBA = nil
	if err := decodeInto(file, text, &d); err != nil {
		return Definition{}, err
	}
	for i := range d.Regions {
		r := &d.Regions[i]
		r.Kind = cmp.Or(r.Kind, KindVoter)
		if slices.ContainsFunc(d.Regions[:i], func(earlier Region) bool { return earlier.Name == r.Name }) {
			return Definition{}, &Fault{File: file, Key: "regions", Text: fmt.Sprintf("%q is listed twice", r.Name)}
		}
	}
	return d, nil
}

// Setting is a shared setting, with its value as Settings.Set takes it.
type Setting struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// List returns all settings.
func (s Settings) List() (all []Setting) {
	s.each(func(key string, v reflect.Value) {
		var text string
		if list, ok := v.Interface().([]string); ok {
			text = strings.Join(list, ",")
		} else if v = reflect.Indirect(v); v.IsValid() {
			text = fmt.Sprint(v.Interface())
		}
		all = append(all, Setting{key, text})
	})
	return all
}

func (s *Settings) each(visit func(key string, v reflect.Value)) {
	var walk func(section string, v reflect.Value)
	walk = func(section string, v reflect.Value) {
		if v.Kind() != reflect.Struct {
			visit(section, v)
			return
		}
		for i := range v.NumField() {
			name, _, _ := strings.Cut(v.Type().Field(i).Tag.Get("yaml"), ",")
			walk(joinKey(section, name), v.Field(i))
		}
	}
	walk("", reflect.ValueOf(s).Elem())
}

// Set takes KEY=VALUE. A list is separated by commas, and the empty value is the default.
func (s *Settings) Set(assignment string) error {
	key, text, ok := strings.Cut(assignment, "=")
	if !ok {
		return fmt.Errorf("%q: want KEY=VALUE, such as consensus.lease_duration=3s", assignment)
	}
	keys, fields := map[string]int{}, []reflect.Value(nil)
	s.each(func(key string, v reflect.Value) { keys[key], fields = len(fields), append(fields, v) })
	at, ok := keys[key]
	if !ok {
		return fmt.Errorf("%s: not a shared setting%s", key, suggestion(key, keys))
	}
	if text == "" {
		text = new(Default()).Shared().List()[at].Value
	}
	if list, ok := fields[at].Addr().Interface().(*[]string); ok {
		*list = strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(", []", r) })
		return nil
	}
	d := newDecoder("")
	if d.value(&yaml.Node{Kind: yaml.ScalarNode, Value: text}, key, fields[at]); len(d.faults) > 0 {
		return errors.New(key + ": " + d.faults[0].Text)
	}
	return nil
}

// Difference is a setting that has two values.
type Difference struct{ Key, From, To string }

// Differences lists the settings that have another value in to.
func (s Settings) Differences(to Settings) (found []Difference) {
	theirs := to.List()
	for i, own := range s.List() {
		if own != theirs[i] {
			found = append(found, Difference{own.Key, cmp.Or(own.Value, "none"), cmp.Or(theirs[i].Value, "none")})
		}
	}
	return found
}

// Changes describes to operators how next differs from r. It leaves out the steps that the
// cluster takes by itself.
func (r *Record) Changes(next *Record) (lines []string) {
	say := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	for _, was := range r.Regions {
		if !was.Leaving && !next.Stays(was.Name) {
			say("region %s is removed", was.Name)
		}
	}
	for _, is := range next.Regions {
		was := r.Region(is.Name)
		switch {
		case is.Leaving:
			continue
		case was == nil:
			say("region %s is added as a %s at %s", is.Name, is.Kind, is.Peer)
			continue
		case is.Invites(was):
			say("region %s gets a new machine", is.Name)
		}
		if was.Kind != is.Kind {
			say("region %s changes from %s to %s", is.Name, was.Kind, is.Kind)
		}
		if was.Peer != is.Peer {
			say("region %s moves from %s to %s", is.Name, was.Peer, is.Peer)
		}
		if was.NATSRoute != is.NATSRoute {
			say("the NATS route of region %s changes from %s to %s", is.Name, cmp.Or(was.NATSRoute, "none"), cmp.Or(is.NATSRoute, "none"))
		}
		if is.Drained && !was.Drained {
			say("region %s is drained", is.Name)
		} else if was.Drained && !is.Drained {
			say("region %s is back in service", is.Name)
		}
	}
	for _, d := range r.Settings.Differences(next.Settings) {
		say("%s changes from %s to %s", d.Key, d.From, d.To)
	}
	return lines
}

// Invites reports whether r has an invitation that an earlier state of it did not have.
func (r RecordedRegion) Invites(was *RecordedRegion) bool {
	now := r.Invitation
	return now != nil && (was == nil || was.Invitation == nil || was.Invitation.Token != now.Token || was.Invitation.FirstReplica != now.FirstReplica)
}

// Overridden lists the shared settings that the file sets and the record sets otherwise.
func (c *Config) Overridden() []Difference {
	stated := new(Default()).Shared().Differences(c.File().Shared())
	return slices.DeleteFunc(c.File().Shared().Differences(c.Current().Shared()), func(d Difference) bool {
		return !slices.ContainsFunc(stated, func(s Difference) bool { return s.Key == d.Key })
	})
}

// Inherited returns, as YAML, the settings that a new region's file takes over from this one: enforce_pg_hba,
// and those outside the record that do not have their defaults.
func (c *Config) Inherited() []byte {
	settings := map[string]any{enforcementKey: c.Current().EnforcePgHBA}
	if !c.ReplicateRoles {
		settings["replicate_roles"] = false
	}
	if c.StallTimeout != Default().StallTimeout {
		settings["stall_timeout"] = c.StallTimeout
	}
	if c.Verify != Default().Verify {
		settings["verify"] = c.Verify
	}
	if c.Feed.Enabled {
		settings["feed"] = c.Feed
	}
	if backup := c.Backup; backup.Enabled() {
		backup.IdentityFile = "" // the private key is only where it is needed
		settings["backup"] = backup
	}
	return marshal(settings)
}
