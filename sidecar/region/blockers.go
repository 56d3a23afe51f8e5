package region

import (
	"fmt"

	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/health"
)

// noteBlockers names in HEALTH the sessions whose locks keep all commits waiting.
func (r *Region) noteBlockers(blockers []pgserver.Blocker) {
	var problems []health.Problem
	for _, b := range blockers {
		text := fmt.Sprintf("all commits wait for a lock that process %d (application %q) holds on a system catalog", b.Process, b.Application)
		problems = append(problems, health.Of(text, fmt.Sprintf("psql -d postgres -c 'SELECT pg_terminate_backend(%d)'", b.Process)))
	}
	r.health.Set(health.CommitsBlocked, problems...)
}
