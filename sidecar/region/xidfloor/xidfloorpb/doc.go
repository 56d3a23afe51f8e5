// Package xidfloorpb is the wire form of package xidfloor.
package xidfloorpb
