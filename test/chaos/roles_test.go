package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// roles creates, changes and drops roles, several sessions the same ones. No command takes back an earlier one,
// so the end of the round shows each command that is lost.
//
// In a shard beside main it only changes roles. Where main is not led, such a command must not be acknowledged.
type roles struct {
	run    *run
	people *people
}

// people are the roles of a round, for the clients of all shards.
type people struct {
	mu  sync.Mutex
	all []*person
}

type person struct {
	number int64
	// done has the outcome of each command by its name. If a command was given twice, an acknowledgement
	// counts before an unknown outcome, and that before an error.
	done map[string]outcome
}

// roleCommand is a command on a role, which has the name %[1]s and the number %[2]d, and a condition on its
// row a of pg_authid that is true afterwards.
type roleCommand struct{ name, sql, holds string }

var (
	createRole = roleCommand{"CREATE ROLE", `CREATE ROLE %[1]s LOGIN`, `true`}
	renameRole = roleCommand{"RENAME", `ALTER ROLE %[1]s RENAME TO renamed_%[2]d`, `starts_with(a.rolname, 'renamed_')`}
	dropRole   = roleCommand{"DROP ROLE", `DROP ROLE %[1]s`, `false`}
	grantRole  = roleCommand{"GRANT", `GRANT team TO %[1]s`, `EXISTS (SELECT FROM pg_auth_members m WHERE m.member = a.oid)`}

	roleChanges = []roleCommand{
		{"PASSWORD", `ALTER ROLE %[1]s PASSWORD 'secret'`, `a.rolpassword IS NOT NULL`},
		{"CONNECTION LIMIT", `ALTER ROLE %[1]s CONNECTION LIMIT 7`, `a.rolconnlimit = 7`},
		{"SET quorate.commit", `ALTER ROLE %[1]s SET quorate.commit = early`, `EXISTS (SELECT FROM pg_db_role_setting s WHERE s.setrole = a.oid)`},
		grantRole,
	}
	roleCommands = append([]roleCommand{createRole, renameRole, dropRole}, roleChanges...)
)

const personNames = `^(person|renamed)_[0-9]+$`

func newRoles(r *run) *roles {
	if r.shard == mainShard {
		return &roles{r, &people{}}
	}
	return &roles{r, workloadOf[*roles](r.shards[0]).people}
}

func (w *roles) schema() []string    { return nil }
func (w *roles) gatewayClients() int { return 1 }

func (w *roles) clients() int {
	if w.run.shard != mainShard {
		return 0
	}
	return 2
}

func (w *roles) expected() []string {
	if w.run.shard != mainShard {
		return nil
	}
	return []string{"commands on roles"}
}

func (w *roles) unpublished() []string {
	if w.run.shard != mainShard {
		return nil
	}
	return []string{`CREATE ROLE team`}
}

func (w *roles) reset() []string {
	if w.run.shard != mainShard {
		return nil
	}
	w.people.mu.Lock()
	defer w.people.mu.Unlock()
	w.people.all = nil
	return []string{`DO $$ DECLARE name text; BEGIN
		FOR name IN SELECT rolname FROM pg_roles WHERE rolname ~ '` + personNames + `' LOOP EXECUTE format('DROP ROLE %I', name); END LOOP; END $$`}
}

// choose returns a command, and one of the newest roles with its probable name. It returns no role if there is
// nothing to do.
func (w *roles) choose(rng *rand.Rand) (command roleCommand, p *person, name string) {
	w.people.mu.Lock()
	defer w.people.mu.Unlock()
	var living []*person
	for _, p := range w.people.all {
		if p.done[createRole.name] != aborted && p.done[dropRole.name] == aborted {
			living = append(living, p)
		}
	}
	inMain := w.run.shard == mainShard
	switch {
	case inMain && (len(living) == 0 || rng.IntN(4) == 0):
		command, p = createRole, &person{number: w.run.values.Add(1), done: map[string]outcome{}}
		w.people.all = append(w.people.all, p)
	case len(living) == 0:
		return command, nil, ""
	default:
		among := roleChanges
		if inMain {
			among = roleCommands[1:]
		}
		command, p = among[rng.IntN(len(among))], living[len(living)-1-rng.IntN(min(3, len(living)))]
	}
	if name = fmt.Sprint("person_", p.number); p.done[renameRole.name] == acknowledged {
		name = fmt.Sprint("renamed_", p.number)
		if command == renameRole {
			command = grantRole
		}
	}
	return command, p, name
}

func (w *roles) step(ctx context.Context, c *client) {
	defer c.rest(ctx, 800*time.Millisecond)
	command, p, name := w.choose(c.rng)
	if p == nil {
		return
	}
	if command == dropRole && w.run.features.has(withLeftovers) && c.rng.IntN(2) == 0 {
		w.leaveBehind(ctx, w.run.other(w.run.leading(), c.rng.IntN(1<<10)), name)
	}
	c.collides = true // two sessions may insert the same row of a catalog
	var result outcome
	// A repeated GRANT writes nothing, and so would not wait for a majority. An early commit needs a row first.
	if steps := statements(command.sql, name, p.number); command == grantRole || c.early || c.rng.IntN(2) == 0 {
		s := w.run.stamps.next()
		w.run.stamps.transact(ctx, c, s, "commands on roles", steps)
		result = s.outcome
	} else {
		result = c.transact(ctx, steps)
	}
	w.people.mu.Lock()
	defer w.people.mu.Unlock()
	// A GRANT that a region has refused is visible there until it is set back. Another one writes nothing meanwhile.
	if command == grantRole && w.run.shard != mainShard && p.done[command.name] == unknown {
		return
	}
	if result != aborted && p.done[command.name] != acknowledged {
		p.done[command.name] = result
	}
}

// leaveBehind gives a role an object in another database of one server, which then cannot drop the role.
func (w *roles) leaveBehind(ctx context.Context, region, role string) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if w.run.execBeside(ctx, region, fmt.Sprintf(`CREATE SCHEMA leftover_%[1]s AUTHORIZATION %[1]s`, role)) == nil {
		w.run.count("objects of roles in other databases", 1)
	}
}

// check looks at every region, because a role that one server has kept can log in there.
func (w *roles) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	if w.run.shard != mainShard {
		return nil
	}
	if r.Cluster == nil { // a single server
		return w.checkIn(ctx, r, conn, "here")
	}
	var errs []error
	for _, region := range r.Names {
		conn, err := connect(ctx, r.DSN(region), nil)
		if err != nil {
			return err
		}
		errs = append(errs, w.checkIn(ctx, r, conn, region))
		conn.Close(ctx)
		if r.features.has(withLeftovers) { // which would keep reset from dropping the roles
			errs = append(errs, r.execBeside(ctx, region, `DO $$ DECLARE name text; BEGIN
				FOR name IN SELECT nspname FROM pg_namespace WHERE starts_with(nspname, 'leftover_') LOOP EXECUTE format('DROP SCHEMA %I', name); END LOOP; END $$`))
		}
	}
	return errors.Join(errs...)
}

func (w *roles) checkIn(ctx context.Context, r *run, conn *pgx.Conn, region string) error {
	conditions := ""
	for _, command := range roleCommands {
		conditions += ", " + command.holds
	}
	rows, _ := conn.Query(ctx, `SELECT substring(a.rolname FROM '[0-9]+$')::bigint, ARRAY[`+conditions[1:]+`] FROM pg_authid a WHERE a.rolname ~ $1`, personNames)
	found := map[int64][]bool{}
	var number int64
	var holds []bool
	if _, err := pgx.ForEachRow(rows, []any{&number, &holds}, func() error {
		if found[number] != nil {
			r.violate("%s has role person_%d under two names", region, number)
		}
		found[number], holds = holds, nil
		return nil
	}); err != nil {
		return err
	}
	for _, p := range w.people.all {
		holds, exists := found[p.number]
		delete(found, p.number)
		for i, command := range roleCommands {
			switch result := p.done[command.name]; {
			case !exists && result == acknowledged && p.done[dropRole.name] == aborted:
				r.violate("%s of person_%d was acknowledged, and %s has no such role", command.name, p.number, region)
			case exists && result == acknowledged && !holds[i]:
				r.violate("%s of person_%d was acknowledged and is lost in %s", command.name, p.number, region)
			case exists && result == aborted && holds[i]:
				r.violate("%s of person_%d has taken effect in %s, and no client has committed that", command.name, p.number, region)
			}
		}
	}
	for number := range found {
		r.violate("%s has role person_%d, which no client has created in this round", region, number)
	}
	return nil
}

// manyRoles makes so many roles that the leader sends only those that have changed.
const manyRoles = `DO $$ BEGIN FOR n IN 1..70 LOOP EXECUTE format('CREATE ROLE idle_%s', n); END LOOP; END $$`
