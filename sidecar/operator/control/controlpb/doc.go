// Package controlpb is the wire form of the commands that change shards.
package controlpb
