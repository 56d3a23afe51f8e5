// Package shardlogpb is the wire form of shardlog.Remote.
package shardlogpb
