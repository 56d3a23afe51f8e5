package chaos

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/host/credentials"
)

// shortLife outlasts the interval at which a sidecar reads its certificate again.
const shortLife = 14 * time.Second

// expireCertificate gives a region a certificate that soon ends, and returns when it has. Every
// second time the region's connections break then, and it can make no new ones until the renewal.
func expireCertificate(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region, dir := r.regionOf(ctx, f), sandbox.CertificateDir(r.Dir)
	ca, err := credentials.OpenAuthority(dir)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(dir, region+".crt")
	short, err := ca.Renew(file, shortLife)
	if err != nil {
		return nil, err
	}
	renew := func(context.Context) error {
		_, err := ca.Renew(file, 365*24*time.Hour)
		return err
	}
	err = r.eventually(ctx, time.Until(short.NotAfter), func(ctx context.Context) error {
		if slices.ContainsFunc(r.Status(ctx).Regions, func(s sandbox.RegionStatus) bool {
			return s.Region == region && strings.Contains(s.Health, file+" expires on")
		}) {
			return nil
		}
		sleep(ctx, 500*time.Millisecond)
		return errors.New("its HEALTH does not name the certificate")
	})
	if err != nil {
		return renew, fmt.Errorf("%s has not begun to use it: %w", region, err)
	}
	sleep(ctx, time.Until(short.NotAfter.Add(time.Second)))
	if f.n%2 == 1 {
		err = r.ResetConnections(ctx, region)
	}
	sleep(ctx, f.hold) // which has passed while the certificate was valid
	return renew, err
}
