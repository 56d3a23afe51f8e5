// Package adminserver serves a sidecar's administration: gRPC for paxosctl and plain
// HTTP for load balancers, probes and Prometheus, at one address.
//
//	GET /status   this region, as JSON
//	GET /healthz  200 while the process runs and can report its state
//	GET /readyz   200 while the region is healthy, has data no older than admin.CaughtUpWithin and is not drained, else 503
//	GET /gateway  200 while the member's gateway can take clients, else 503
//	GET /leader   200 only where writes are taken, else 503
//	GET /fresh    200 once every acknowledged commit is visible here, else 503
//	GET /metrics  Prometheus
//	GET /console/ the page of package console
//
// It makes no decisions: all information and actions are those of an admin.Backend. It needs
// neither the database nor a quorum, because it is needed most when those are unavailable.
package adminserver
