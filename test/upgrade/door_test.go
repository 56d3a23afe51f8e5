package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/test/cluster"
)

// stopAll is the remedy with which a sidecar of an older release is refused.
const stopAll = "stop all sidecars"

// An operator tries to upgrade an older release region by region. The first new sidecar says what to do instead, and
// leaves its database as it is. So the released program can take the region back.
func TestOlderReleaseIsNotUpgradedRegionByRegion(t *testing.T) {
	for _, from := range older {
		t.Run(from.name, func(t *testing.T) {
			ctx, r := found(t, from)
			cluster.AppenderSchema(r.Cluster, r.Leader())
			r.writers = cluster.StartAppender(r.Cluster, 1)
			defer r.writers.Stop()
			follower := r.Others(r.Leader())[0]
			r.stop(follower)
			before := r.installed(ctx, follower)

			r.install(follower)
			r.start(ctx, follower)
			r.refuses(follower, stopAll)
			r.receivesNothing(follower, r.awaitWrites)
			if after := r.installed(ctx, follower); after != before {
				t.Errorf("the refusal has changed the database from %s to %s", before, after)
			}

			r.goBack(ctx, follower)
			r.writers.Stop()
			r.AwaitEqual()
			r.writers.Check(t)
		})
	}
}

// installed describes what Quorate has installed in a region's database.
func (r *upgrading) installed(ctx context.Context, region string) (digest string) {
	r.t.Helper()
	err := r.Connect(region).QueryRow(ctx, `SELECT (SELECT md5(string_agg(v::text, '' ORDER BY version)) FROM quorate.version v) || ', ' ||
		md5(string_agg(p.xmin::text, ' ' ORDER BY p.oid)) FROM pg_proc p WHERE pronamespace::regnamespace::text LIKE 'quorate%'`).Scan(&digest)
	if err != nil {
		r.t.Fatal(err)
	}
	return digest
}

// receivesNothing checks that a running sidecar learns of no entry while the others write.
func (r *upgrading) receivesNothing(region string, write func()) {
	r.t.Helper()
	before := r.Region(region).Chosen
	write()
	time.Sleep(3 * time.Second) // longer than a refused sidecar waits before it calls again
	if s := r.Region(region); s.SidecarPID == 0 || s.Chosen != before || s.Role == admin.RoleLeader {
		r.t.Errorf("%s, process %d, is a %s, and has gone from slot %d to %d", region, s.SidecarPID, s.Role, before, s.Chosen)
	}
}

// refusesForgotten starts a region with its released programs beside an upgraded leader. Both must name the remedy.
func (r *upgrading) refusesForgotten(ctx context.Context, region string, write func()) {
	r.t.Helper()
	r.start(ctx, region)
	r.awaitLogged(region, stopAll)
	leader := r.Leader(r.Others(region)...)
	r.Eventually(time.Minute, "the remedy in the HEALTH of the leader", func(context.Context) error {
		if health := r.Region(leader).Health; !strings.Contains(health, "region "+region+" is older than") {
			return errors.New(health)
		}
		return nil
	})
	r.receivesNothing(region, write)
	r.stop(region)
}

// awaitLogged waits until the log of a region's sidecar has a text.
func (r *upgrading) awaitLogged(region, text string) {
	r.t.Helper()
	r.Rarely().Eventually(time.Minute, fmt.Sprintf("%q in the log of %s", text, region), func(context.Context) error {
		log, err := os.ReadFile(filepath.Join(r.Dir, region, "log", "quorate.log"))
		if err == nil && !strings.Contains(string(log), text) {
			err = errors.New("it is not there")
		}
		return err
	})
}
