package chaos

import (
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestTenantsNotice writes parents and children to a single server, makes what must never happen, and expects the checks to report it.
func TestTenantsNotice(t *testing.T) {
	t.Parallel()
	ctx, conn := t.Context(), postgrestest.Connect(t, postgrestest.Start(t, map[string]string{"fsync": "off"}), "postgres")
	r := newRun(t, nil)
	w := newTenants(r)
	f, only := w.family, w.add(r)
	postgrestest.Exec(t, conn, append(schemaOf(w), only.definition())...)
	session := &client{run: r, rng: rand.New(rand.NewPCG(1, 1)), conn: conn, region: "here"}
	buy := func(buyer int64, plan *parent) {
		value := r.values.Add(1)
		f.noteChild(value, session.transact(ctx, insertPurchase(only, value, buyer, plan.key)))
		if session.missesParent() {
			f.noteRefusal(plan, session, only)
		}
	}
	postgrestest.Exec(t, conn, `INSERT INTO common.buyer VALUES (7), (8)`)
	f.noteBuyer(&parent{table: "common.buyer", key: 8, inserted: acknowledged})
	buy(7, &parent{key: lastingKey})
	f.remove(ctx, session, only.doomed, func() error { return nil })
	buy(7, only.doomed)

	judge := func(t *testing.T, want string) {
		t.Helper()
		r.violations = nil
		if err := errors.Join(w.read(ctx, conn, "here"), f.check(ctx, conn, `SELECT value FROM tenant_0.purchase`)); err != nil {
			t.Fatal(err)
		}
		if err := w.allHaveParents(ctx, conn); err != nil {
			r.violate("%v", err)
		}
		if found := strings.Join(r.violations, "\n"); want == "" && found != "" || !strings.Contains(found, want) {
			t.Errorf("found %q, want %q", found, want)
		}
	}
	for _, c := range []struct{ name, spoil, want string }{
		{"all is well", `SELECT`, ""},
		{"a read finds a child without its buyer", `DELETE FROM common.buyer WHERE id = 7`, "here shows a child without its parent"},
		{"the check finds a child without its plan", `DELETE FROM common.plan_0`, "1 children have no parent"},
		{"a key is in doubt", `ALTER TABLE tenant_0.purchase ADD FOREIGN KEY (buyer) REFERENCES common.buyer NOT VALID`, "is not valid"},
		{"a parent is lost", `DELETE FROM common.buyer WHERE id = 8`, "buyer 8 was acknowledged and is lost"},
		{"a child is lost", `DELETE FROM tenant_0.purchase`, "was acknowledged and is lost"},
		{"a child is doubled", `INSERT INTO tenant_0.purchase (value, buyer, plan) SELECT value, buyer, plan FROM tenant_0.purchase`, "is there twice"},
	} {
		t.Run(c.name, func(t *testing.T) {
			postgrestest.Exec(t, conn, "BEGIN", "SET LOCAL session_replication_role = replica", c.spoil)
			defer postgrestest.Exec(t, conn, "ROLLBACK")
			judge(t, c.want)
		})
	}
	t.Run("a child is refused although nobody has removed its parent", func(t *testing.T) {
		only.doomed.mayBeGone = false
		judge(t, "a child was refused with 23503")
	})
}
