package chaos

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestStampedWorkloadsNotice lets the workloads with stamps write to a single server, where none of their
// statements may fail. It then makes what must never happen, and expects their checks to report it.
func TestStampedWorkloadsNotice(t *testing.T) {
	t.Parallel()
	ctx, server := t.Context(), postgrestest.Start(t, map[string]string{"fsync": "off"})
	conn := postgrestest.Connect(t, server, "postgres")
	r := newRun(t, nil)
	r.features = features{withLargeObjects}
	r.works = []workload{r.stamps, newRoles(r), &owners{run: r}, &ddl{run: r}, &largeObjects{run: r}}
	session := &client{run: r, rng: rand.New(rand.NewPCG(1, 1)), conn: conn, region: "here"}
	for _, w := range r.works {
		postgrestest.Exec(t, conn, schemaOf(w)...)
		postgrestest.Exec(t, conn, w.reset()...)
		for range 100 {
			w.step(ctx, session)
		}
	}
	for what, n := range r.counts {
		if strings.HasPrefix(what, "errors ") {
			t.Errorf("%d %s; see %s", n, what, server.LogFile())
		}
	}
	if err := r.allWorked(ctx); err != nil {
		t.Error(err)
	}
	judge := func(t *testing.T, want string) {
		t.Helper()
		r.violations = nil
		for _, w := range r.works {
			if err := w.check(ctx, r, conn); err != nil {
				t.Fatal(err)
			}
		}
		if found := strings.Join(r.violations, "\n"); want == "" && found != "" || !strings.Contains(found, want) {
			t.Errorf("found %q, want %q", found, want)
		}
	}
	each := func(command, of string) string {
		return fmt.Sprintf(`DO $$ DECLARE x text; BEGIN FOR x IN %s LOOP EXECUTE format('%s', x); END LOOP; END $$`, of, command)
	}
	const people, shared = `SELECT rolname FROM pg_roles WHERE rolname ~ '` + personNames + `'`, `SELECT oid FROM pg_largeobject_metadata WHERE oid::bigint BETWEEN 5e8 AND 1e9`
	dropped := ""
	for _, p := range workloadOf[*roles](r).people.all {
		if p.done[dropRole.name] == acknowledged {
			dropped = fmt.Sprint("person_", p.number)
		}
	}
	for _, c := range []struct{ name, spoil, want string }{
		{"all is well", `SELECT`, ""},
		{"a stamp is lost", `DELETE FROM stamp WHERE value = (SELECT min(value) FROM stamp)`, "was acknowledged and is lost"},
		{"a role comes back", `CREATE ROLE ` + dropped, "DROP ROLE of " + dropped + " was acknowledged and is lost"},
		{"roles are gone", each(`DROP ROLE %I`, people), "has no such role"},
		{"a password is set back", each(`ALTER ROLE %I PASSWORD NULL`, people), "PASSWORD of person_"},
		{"a setting is lost", each(`ALTER ROLE %I RESET ALL`, people), "SET quorate.commit of person_"},
		{"a membership comes from nowhere", each(`GRANT team TO %I`, people), "no client has committed that"},
		{"a reassignment is lost", `REASSIGN OWNED BY heir TO owner_0`, "instead of heir"},
		{"newer objects are dropped", each(`DROP OWNED BY %I`, `SELECT rolname FROM pg_roles WHERE rolname ~ '^owner_'`), "belongs to nobody instead of owner_"},
		{"schema changes are lost", `DROP TABLE altered.shared_0 CASCADE`, "exists: false"},
		{"a page has other bytes", `SELECT lo_put(oid, 2048, 'other') FROM (` + shared + `) o`, "at byte 2048"},
		{"large objects are gone", `SELECT lo_unlink(oid) FROM (` + shared + `) o`, "exists: false, and was unlinked: false"},
	} {
		t.Run(c.name, func(t *testing.T) {
			postgrestest.Exec(t, conn, "BEGIN", c.spoil)
			defer postgrestest.Exec(t, conn, "ROLLBACK")
			judge(t, c.want)
		})
	}

	t.Run("a lost commit is shown", func(t *testing.T) {
		s := r.stamps.next()
		s.awaited = true
		r.stamps.show(sighting{"a reader", true}, s.value)
		judge(t, "")
		r.stamps.show(sighting{"a reader", false}, s.value)
		judge(t, "was shown by a reader and is lost")
		r.noteInterruption()
		judge(t, "")
	})

	t.Run("everything is compared", func(t *testing.T) {
		dsn := server.DSN("postgres")
		postgrestest.Exec(t, conn, `SELECT lo_from_bytea(7, 'content')`)
		want, err := everythingIn(ctx, dsn)
		if err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, conn, `CREATE ROLE quorate_dropped_1`)
		if err := hasEverything(ctx, dsn, want); err != nil {
			t.Errorf("with a role that was put aside: %v", err)
		}
		postgrestest.Exec(t, conn, `ALTER ROLE quorate_dropped_1 LOGIN`, `GRANT INSERT ON stamp TO heir`, `DELETE FROM stamp`, `GRANT SELECT ON LARGE OBJECT 7 TO heir`)
		err = hasEverything(ctx, dsn, want)
		for _, part := range []string{"the roles", "the schema", "table stamp", "the large objects"} {
			if err == nil || !strings.Contains(err.Error(), "it differs in "+part) {
				t.Errorf("got %v, want a difference in %s", err, part)
			}
		}
	})

	for _, w := range r.works {
		postgrestest.Exec(t, conn, w.reset()...)
	}
	judge(t, "")
}
