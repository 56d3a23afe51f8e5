// Package admin defines what a sidecar tells its operators: the status of regions, the errors of
// commands and their reasons, and the JSON that paxosctl prints. Package adminserver serves these.
package admin
