// Package historypb is the wire form of package history.
package historypb
