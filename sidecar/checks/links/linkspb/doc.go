// Package linkspb is generated from links.proto.
package linkspb
