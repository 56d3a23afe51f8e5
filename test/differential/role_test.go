package differential

import (
	"math/rand/v2"

	"github.com/jackc/pgx/v5"
)

// owners are the ordinary roles as which the sessions of a try may log in.
var owners = []string{"dt_owner", "dt Owner"}

// ownersObjects returns the statements that make a role with a schema of its own name, which the default search_path
// finds as "$user". The tables in public are what a lookup as any other role would find instead.
func ownersObjects(owner, database string) []string {
	if owner == superuser {
		return nil
	}
	name := pgx.Identifier{owner}.Sanitize()
	return []string{
		"CREATE ROLE " + name + " LOGIN IN ROLE dt_app, dt_reader", "CREATE SCHEMA AUTHORIZATION " + name, "GRANT CREATE ON DATABASE " + database + " TO " + name + ", dt_app",
		"GRANT ALL ON SCHEMA " + name + " TO dt_app, dt_reader", "CREATE TABLE public.present0 (id int PRIMARY KEY)", "CREATE TABLE public.t2 (id int PRIMARY KEY, a int)",
	}
}

// byName are commands whose capture has to find out what a name in their text means.
var byName = []string{
	"GRANT {SELECT|UPDATE (id)|ALL} ON {t1|t2|present0|events0|t1, scratch} TO {dt_reader|PUBLIC|CURRENT_USER}{| WITH GRANT OPTION}",
	"REVOKE {ALL|SELECT} ON {t1|t2|present0} FROM {dt_app|dt_reader|CURRENT_USER}",
	"GRANT {USAGE ON TYPE mood|USAGE ON SEQUENCE t1_id_seq|EXECUTE ON FUNCTION stamp} TO dt_reader",
	"CREATE TEMP TABLE IF NOT EXISTS scratch (a int)",
	"CREATE TABLE {t3|copy0} {(LIKE t2 INCLUDING ALL)|AS TABLE t2|OF pair|() INHERITS (t2)}",
	"CREATE {VIEW v1|MATERIALIZED VIEW m1} AS SELECT id, 'happy'::mood AS feels, 't2'::regclass AS source FROM t2",
	"ALTER TABLE {t1|t2|present0} {OWNER TO CURRENT_USER|ALTER id SET DEFAULT nextval('t1_id_seq')|ADD feels mood DEFAULT 'sad'|ADD drawn token}",
	"CREATE FUNCTION total() RETURNS bigint {RETURN (SELECT count(*) FROM t2)|LANGUAGE sql SET search_path FROM CURRENT AS 'SELECT count(*) FROM t2'}",
	"CREATE POLICY mine ON t2 TO CURRENT_USER USING (id IN (SELECT id FROM t1))",
	"ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO dt_reader",
	"CREATE SCHEMA AUTHORIZATION dt_app CREATE TABLE t1 (id int PRIMARY KEY)",
	"SET search_path = {\"$user\"|public, \"$user\"|DEFAULT}",
}

// asOwner draws what an application does in its own schema. The first turn is a whole round of a retention job.
func asOwner(r *rand.Rand) []func(*player) {
	f := family(100)
	job := []string{f.create(r), f.fill(r, "ALTER TABLE events# DETACH PARTITION {past#|present#} CONCURRENTLY"), f.upkeep(r)}
	all := []func(*player){func(p *player) {
		p.commitAll()
		for _, sql := range job {
			p.migrator().run(sql)
		}
	}}
	for range 15 {
		n, sql := r.IntN(sessions-1), fill(r, one(r, byName))
		if r.IntN(3) == 0 {
			sql = family(0).upkeep(r)
		}
		all = append(all, func(p *player) { p.session(n).run(sql) })
	}
	return all
}
