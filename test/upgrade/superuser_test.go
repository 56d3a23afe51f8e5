package upgrade

import "context"

const superuserVerifier = "SELECT rolpassword FROM pg_authid WHERE oid = 10"

// ownVerifiers sets the first superuser's password again in each follower, which gives it another salt there. It returns a
// check that each region still has its verifier of this moment.
func (r *upgrading) ownVerifiers(ctx context.Context) (check func()) {
	r.t.Helper()
	for _, region := range r.Others(r.Leader()) {
		r.In("postgres").Exec(region, "SET default_transaction_read_only = off", "SET synchronous_commit = local", "ALTER ROLE postgres PASSWORD 'postgres'")
	}
	verifiers, distinct := map[string]string{}, map[string]bool{}
	for _, region := range r.Names {
		verifiers[region] = r.verifierOf(ctx, region)
		distinct[verifiers[region]] = true
	}
	if len(distinct) != len(r.Names) {
		r.t.Fatalf("the regions do not all have their own verifier: %v", verifiers)
	}
	return func() {
		r.t.Helper()
		for region, want := range verifiers {
			if r.verifierOf(ctx, region) != want {
				r.t.Errorf("the upgrade has changed the superuser's password in %s", region)
			}
		}
	}
}

// sharesNextPassword checks that a change of the first superuser's password on the leader reaches every region.
func (r *upgrading) sharesNextPassword(ctx context.Context) {
	r.t.Helper()
	r.exec("ALTER ROLE postgres PASSWORD 'postgres'")
	want := r.verifierOf(ctx, r.Leader())
	for _, region := range r.Names {
		r.awaitTrue(r.DSN(region), "SELECT ("+superuserVerifier+") = $1", want)
	}
}

func (r *upgrading) verifierOf(ctx context.Context, region string) (verifier string) {
	r.t.Helper()
	conn := r.Connect(region)
	defer conn.Close(ctx)
	if err := conn.QueryRow(ctx, superuserVerifier).Scan(&verifier); err != nil {
		r.t.Fatal(err)
	}
	return verifier
}
