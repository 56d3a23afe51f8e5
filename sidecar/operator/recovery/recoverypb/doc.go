// Package recoverypb is the wire form of a recovery from a lost majority.
package recoverypb
