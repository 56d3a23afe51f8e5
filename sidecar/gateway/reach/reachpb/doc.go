// Package reachpb has the messages in which one region lends another its reach.Map.
package reachpb
