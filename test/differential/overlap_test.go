package differential

import (
	"math/rand/v2"
	"strings"
)

// The sessions look names up in the schemas near# and far#, in this order. All objects begin in far#.
const (
	overlapPath    = "SET search_path = near#, far#"
	overlapObjects = "CREATE SCHEMA near#; CREATE SCHEMA far#; GRANT ALL ON SCHEMA near#, far# TO PUBLIC; SET LOCAL search_path = far#; " +
		"CREATE TYPE size AS ENUM ('small'); CREATE TYPE spot AS (x int, y int); CREATE DOMAIN amount AS int; CREATE SEQUENCE numbers; " +
		"CREATE FUNCTION twice(n bigint) RETURNS bigint IMMUTABLE RETURN 2 * n; CREATE TABLE item (id int PRIMARY KEY, n int, at spot); INSERT INTO item VALUES (1, 1); " +
		"CREATE TABLE sale (id int, n int) PARTITION BY LIST (id); GRANT SELECT ON item TO dt_reader WITH GRANT OPTION"
)

// subjects has, for each kind of object, commands that change it and commands whose result depends on it. @ is replaced by
// a name that no other command has.
var subjects = []struct{ changes, uses string }{
	{
		"ALTER SEQUENCE numbers {RENAME TO @|SET SCHEMA near#|OWNED BY item.id}\nCREATE SEQUENCE near#.numbers\nDROP SEQUENCE numbers CASCADE",
		"CREATE TABLE @ (id bigint PRIMARY KEY DEFAULT nextval('numbers'))\nALTER TABLE item ALTER n SET DEFAULT nextval('numbers')\nGRANT USAGE ON numbers TO dt_app",
	},
	{
		"CREATE FUNCTION {near#|far#}.twice(n int) RETURNS bigint IMMUTABLE RETURN 3\nALTER FUNCTION twice(bigint) {RENAME TO @|SET SCHEMA near#|STABLE}\nDROP FUNCTION twice(bigint) CASCADE",
		"CREATE INDEX ON item (twice(n))\nCREATE VIEW @ AS SELECT twice(id) FROM item\nALTER TABLE item ADD {CHECK (twice(n) > 0)|@ bigint GENERATED ALWAYS AS (twice(id)) STORED}",
	},
	{
		"ALTER TYPE size {RENAME VALUE 'small' TO '@'|RENAME TO @|SET SCHEMA near#}\nCREATE TYPE near#.size AS ENUM ('small', 'large')\nDROP TYPE size CASCADE",
		"CREATE TABLE @ (s size DEFAULT 'small')\nCREATE FUNCTION @(s size) RETURNS bool RETURN s = 'small'\nCOMMENT ON TYPE size IS '@'",
	},
	{
		"ALTER TYPE spot {ADD ATTRIBUTE @ int|RENAME ATTRIBUTE x TO @|DROP ATTRIBUTE y} CASCADE\nALTER DOMAIN amount {SET DEFAULT 3|SET NOT NULL|RENAME TO @}",
		"CREATE VIEW @ AS SELECT (at).* FROM item\nCREATE TABLE @ {OF spot|(LIKE spot)|(a amount)}\nCREATE DOMAIN @ AS amount",
	},
	{
		"COMMENT ON COLUMN item.n IS '@'\nCREATE {STATISTICS @ ON id, n FROM item|INDEX ON item (n)|TABLE near#.item (id int PRIMARY KEY, n int)}\n" +
			"ALTER TABLE item {RENAME TO @|RENAME n TO @|ADD @ int|ALTER n TYPE bigint}\nDROP TABLE item CASCADE",
		"CREATE TABLE @ {(LIKE item INCLUDING ALL)|() INHERITS (item)|(id int REFERENCES item)|AS TABLE item}\nCREATE VIEW @ AS TABLE item\n" +
			"CREATE FUNCTION @(item.n%TYPE) RETURNS int RETURN 1\nCREATE INDEX ON item (n)\nINSERT INTO item (id) SELECT max(id) + 1 FROM item",
	},
	{
		"CREATE INDEX ON sale (n)\nALTER TABLE sale {ADD CHECK (n > 0)|ADD @ int|OWNER TO dt_app}\nCREATE TABLE far#.sale_n_idx ()",
		"CREATE TABLE @ PARTITION OF sale FOR VALUES IN ({1|2|3})\nCREATE TABLE @ (LIKE sale); ALTER TABLE sale ATTACH PARTITION @ FOR VALUES IN ({4|5|6})",
	},
	{
		"ALTER DEFAULT PRIVILEGES {IN SCHEMA near# |}{GRANT SELECT ON TABLES TO dt_reader|REVOKE SELECT ON TABLES FROM dt_reader|REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC}\n" +
			"GRANT {SELECT (n) ON item|UPDATE ON ALL TABLES IN SCHEMA near#} TO dt_reader\nALTER TABLE item OWNER TO dt_app\nDROP OWNED BY dt_reader",
		"CREATE {TABLE @ (id serial)|TYPE @ AS RANGE (subtype = int)|FUNCTION @() RETURNS int RETURN 1}\nREVOKE SELECT ON item FROM dt_reader CASCADE\n" +
			"GRANT UPDATE (n) ON item TO dt_reader\nALTER DEFAULT PRIVILEGES REVOKE SELECT ON TABLES FROM dt_reader",
	},
	{
		"ALTER SCHEMA {near#|far#} RENAME TO @\nDROP SCHEMA near# CASCADE\nALTER SCHEMA near# OWNER TO dt_app",
		"CREATE {TABLE @ (s size)|SEQUENCE @|VIEW @ AS TABLE item}\nDROP TABLE IF EXISTS item, sale CASCADE\nALTER TABLE item SET SCHEMA near#",
	},
}

// overlaps draws pairs of schema changes, most of them about one object. Each set of objects serves four pairs, because
// the commands use it up.
func overlaps(r *rand.Rand) (all []func(*player)) {
	for f := range family(3) {
		objects := f.fill(r, overlapObjects)
		all = append(all, func(p *player) { p.named("creator", p.owner, muteTriggers).run(objects) })
		for _, i := range r.Perm(len(subjects))[:4] {
			command := func(of string) string {
				name := "made_" + string(rune('a'+r.IntN(26))) + string(rune('a'+r.IntN(26)))
				return strings.ReplaceAll(f.fill(r, one(r, strings.Split(of, "\n"))), "@", name)
			}
			subject, another := subjects[i], one(r, subjects)
			pair := []string{command(subject.changes), command(one(r, []string{subject.uses, subject.uses, subject.uses, subject.changes, another.uses}))}
			r.Shuffle(2, func(i, j int) { pair[i], pair[j] = pair[j], pair[i] })
			begin := fill(r, "BEGIN{||| ISOLATION LEVEL REPEATABLE READ}")
			last := one(r, []string{"", "", command(subject.uses)})
			all = append(all, overlapping(f.fill(r, overlapPath), begin, pair[0], pair[1], last))
		}
	}
	return all
}

// overlapping runs the inner command while the transaction of the outer one is open. So the inner one commits first, unless
// it waits for that transaction, which may run a last command before it commits. Any of them may be refused.
func overlapping(path, begin, outer, inner, last string) func(*player) {
	return func(p *player) {
		p.commitAll()
		a, b := p.named("outer", p.owner, "SET lock_timeout = 0"), p.named("inner", p.owner, "SET lock_timeout = 0")
		a.quietly(path)
		b.quietly(path)
		if a.run(begin+"; "+outer) != nil {
			return
		}
		command := b.begin(inner)
		// Quorate waits for some transactions by sleeping, where there is no lock to wait for.
		waits := p.await(command.ended, "SELECT $2::int = ANY (pg_blocking_pids($1)) OR EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'PgSleep')",
			b.PgConn().PID(), a.PgConn().PID())
		if !waits {
			command.finish()
		}
		if last == "" || a.run(last) == nil {
			a.run("COMMIT")
		}
		if waits {
			command.finish()
		}
	}
}
