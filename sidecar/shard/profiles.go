package shard

import (
	"cmp"
	"slices"
)

// Profiles is what elections need to know of the regions' servers. See package profile.
type Profiles interface {
	// StaleIndexes reports whether indexes of this region rest on a collation that has changed.
	StaleIndexes() bool
	// Newer reports whether a region runs a newer major version of PostgreSQL than some voter.
	Newer(region string) bool
	// Changed returns a channel that is closed when these answers may have changed.
	Changed() <-chan struct{}
}

// alikeProfiles stands for servers of which nothing is known.
type alikeProfiles struct{}

func (alikeProfiles) StaleIndexes() bool       { return false }
func (alikeProfiles) Newer(string) bool        { return false }
func (alikeProfiles) Changed() <-chan struct{} { return nil }

// Profiles returns what is known of the regions' servers.
func (set *Set) Profiles() Profiles { return cmp.Or[Profiles](set.profiles, alikeProfiles{}) }

// olderFirst moves the regions with a newer major version to the end. Such a leader accepts statements
// that stop the replay of all older regions.
func (set *Set) olderFirst(regions []string) []string {
	var newer []string
	older := slices.DeleteFunc(regions, func(region string) bool {
		is := set.Profiles().Newer(region)
		if is {
			newer = append(newer, region)
		}
		return is
	})
	return append(older, newer...)
}
