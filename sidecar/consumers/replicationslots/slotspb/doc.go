// Package slotspb is the wire form of package replicationslots.
package slotspb
