package diagnosis

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

func TestSettingsThatMustBeEqual(t *testing.T) {
	for _, tc := range []struct {
		name, kind string
		change     func(*config.Config)
		want       string
	}{
		{"roles", config.KindVoter, func(c *config.Config) { c.ReplicateRoles = false }, "region.yaml has replicate_roles set to false, and in r1, r2 it has replicate_roles set to true"},
		{"a shared setting without a record", config.KindVoter, func(c *config.Config) { c.LeaderHandBack = true }, "leader_hand_back set to true"},
		{"a store is not shown", config.KindVoter, func(c *config.Config) { c.Backup.Store = "s3://user:secret@bucket" }, "backup.store set to a value with the digest"},
		{"the limit of a feed that is off", config.KindVoter, func(c *config.Config) { c.Feed.MaxAge = time.Second }, ""},
		{"a region's own setting", config.KindVoter, func(c *config.Config) { c.Backup.IdentityFile = "/key" }, ""},
		{"a witness has no roles", config.KindWitness, func(c *config.Config) { c.ReplicateRoles = false }, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			reports := []*diagnosispb.Report{{Region: "older", Examined: true}}
			for _, name := range []string{"r1", "r2", "r3"} {
				c := config.Default()
				c.Region, c.Regions = name, []config.Region{{Name: "r1", Kind: config.KindVoter}, {Name: "r2", Kind: config.KindVoter}, {Name: "r3", Kind: tc.kind}}
				if name == "r3" {
					tc.change(&c)
				}
				reports = append(reports, &diagnosispb.Report{Region: name, Examined: true, Settings: c.Common()})
			}
			found := Compare(reports)
			right := func(f *diagnosispb.Finding) bool {
				return f.Region == "r3" && f.Check == "settings" && strings.Contains(f.Problem, tc.want)
			}
			if len(found) != min(len(tc.want), 1) || tc.want != "" && !slices.ContainsFunc(found, right) || strings.Contains(fmt.Sprint(reports), "secret") {
				t.Errorf("found %v, want %q", found, tc.want)
			}
		})
	}
}
