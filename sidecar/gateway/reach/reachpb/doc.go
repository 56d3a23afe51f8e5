// Package reachpb has the messages in which one region lends another the rows of its graph.Graph.
package reachpb
