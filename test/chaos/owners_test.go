package chaos

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// ownerRoles is how many roles a round can retire, and one more.
const ownerRoles = 16

// ownedObjects is added to a stamp's value for the number of a large object of these roles.
const ownedObjects = 1_000_000_000

// owners retires one role after another with REASSIGN OWNED or DROP OWNED, while other sessions create objects as
// that role. A role is retired once in a round, so that no later command makes the regions equal again.
type owners struct {
	run *run

	mu       sync.Mutex
	retiring bool
	retired  []retirement // by the number of the role; the next role is in use
	made     []possession
}

type retirement struct {
	*stamp
	drops bool
}

// possession is a table or a large object, which the value of its stamp names.
type possession struct {
	*stamp
	owner int
}

func (w *owners) expected() []string { return []string{"objects of owners", "retirements of owners"} }

func (w *owners) schema() []string    { return nil }
func (w *owners) clients() int        { return 2 }
func (w *owners) gatewayClients() int { return 1 }

// The roles have their right to create from a group, because DROP OWNED revokes their own.
const ownersSchema = `CREATE SCHEMA owned; GRANT ALL ON SCHEMA owned TO owners, heir`

func (w *owners) unpublished() []string {
	sql := `CREATE ROLE owners; CREATE ROLE heir`
	for n := range ownerRoles {
		sql += fmt.Sprintf(`; CREATE ROLE owner_%d IN ROLE owners`, n)
	}
	return []string{sql, ownersSchema}
}

func (w *owners) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.retired, w.made = nil, nil
	return []string{`DROP SCHEMA owned CASCADE`, ownersSchema,
		`SELECT lo_unlink(oid) FROM pg_largeobject_metadata WHERE lomowner::regrole::text ~ '^(heir|owner_)'`}
}

func (w *owners) step(ctx context.Context, c *client) {
	w.mu.Lock()
	owner := len(w.retired)
	retires := !w.retiring && owner < ownerRoles-1 && len(w.made) > 0 && w.made[len(w.made)-1].owner == owner && c.rng.IntN(3) == 0
	w.retiring = w.retiring || retires
	w.mu.Unlock()
	if retires {
		w.retire(ctx, c, owner)
	} else {
		w.create(ctx, c, owner)
	}
	c.rest(ctx, time.Second)
}

// retire leaves time between the command and its COMMIT, in which the role gets more.
func (w *owners) retire(ctx context.Context, c *client, owner int) {
	t := retirement{w.run.stamps.next(), c.rng.IntN(2) == 0}
	command := statements(`REASSIGN OWNED BY owner_%d TO heir`, owner)
	if t.drops {
		command = statements(`DROP OWNED BY owner_%d`, owner)
	}
	w.run.stamps.transact(ctx, c, t.stamp, "retirements of owners", func(ctx context.Context, conn *pgx.Conn) error {
		err := command(ctx, conn)
		if err == nil {
			c.rest(ctx, time.Second)
		}
		return err
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.retiring = false; t.outcome != aborted {
		w.retired = append(w.retired, t)
	}
}

func (w *owners) create(ctx context.Context, c *client, owner int) {
	p := possession{w.run.stamps.next(), owner}
	sql := fmt.Sprintf(`CREATE TABLE owned.t_%[1]d (id serial PRIMARY KEY); INSERT INTO owned.t_%[1]d DEFAULT VALUES`, p.value)
	switch c.rng.IntN(4) {
	case 0: // the next role to be retired loses this privilege
		sql += fmt.Sprintf(`; GRANT SELECT ON owned.t_%d TO owner_%d`, p.value, min(owner+1, ownerRoles-1))
	case 1:
		sql += `; CREATE TEMPORARY TABLE staging () ON COMMIT DROP`
	case 2:
		if w.run.features.has(withLargeObjects) {
			sql = fmt.Sprintf(`SELECT lo_from_bytea(%d, 'an upload')`, ownedObjects+p.value)
		}
	}
	w.run.stamps.transact(ctx, c, p.stamp, "objects of owners", statements(`SET LOCAL ROLE owner_%d; %s; RESET ROLE`, owner, sql))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.made = append(w.made, p)
}

func (w *owners) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	const nobody = "nobody"
	var found map[int64]string
	if err := conn.QueryRow(ctx, `SELECT coalesce(jsonb_object_agg(value, owner::regrole), '{}') FROM (
		SELECT substr(relname, 3)::bigint, relowner FROM pg_class WHERE relnamespace = 'owned'::regnamespace AND relkind = 'r'
		UNION ALL SELECT oid::bigint - $1, lomowner FROM pg_largeobject_metadata WHERE oid::bigint > $1) o (value, owner)`, ownedObjects).Scan(&found); err != nil {
		return err
	}
	for _, p := range w.made {
		is, exists := found[p.value]
		if !exists {
			is = nobody
		}
		kept := fmt.Sprint("owner_", p.owner)
		may := [2]string{kept, kept}
		if p.owner < len(w.retired) {
			t := w.retired[p.owner]
			reached := map[bool]string{false: "heir", true: nobody}[t.drops]
			switch {
			case t.precedes(p.stamp), t.drops && !t.there:
			case p.precedes(t.stamp) && (t.outcome == acknowledged || t.drops): // REASSIGN OWNED is an entry of its own, which may be lost behind its stamp
				may = [2]string{reached, reached}
			default:
				may[1] = reached
			}
		}
		if !p.there {
			may = [2]string{nobody, nobody}
		}
		if is != may[0] && is != may[1] {
			r.violate("object %d, which %s has created (%v), belongs to %s instead of %s", p.value, kept, p.outcome, is, may[0])
		}
	}
	return nil
}
