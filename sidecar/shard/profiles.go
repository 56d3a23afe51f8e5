package shard

import "cmp"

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
