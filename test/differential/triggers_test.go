package differential

import (
	"fmt"
	"math/rand/v2"
)

// muteTriggers makes the application's event triggers do nothing in a session, as if it were too deep in them.
const muteTriggers = "SET dt.depth = 99"

// reactions are what an event trigger may do at any event.
var reactions = []string{
	"DROP TABLE IF EXISTS public.{absent|echo}",
	"CREATE TABLE IF NOT EXISTS public.echo (id serial PRIMARY KEY); INSERT INTO public.echo DEFAULT VALUES",
	"DROP TABLE IF EXISTS public.echo; CREATE TABLE public.echo AS SELECT g AS id, random() AS v FROM generate_series(1, 3) g",
	"ALTER TABLE public.ledger DROP IF EXISTS mark; ALTER TABLE public.ledger ADD mark {int|float8 DEFAULT random()|timestamptz DEFAULT now()}",
	"DROP INDEX IF EXISTS public.ledger_v; CREATE INDEX ledger_v ON public.ledger (v)",
	"EXECUTE format('COMMENT ON TABLE public.ledger IS %L', tg_tag)",
	"{GRANT SELECT ON public.ledger TO|REVOKE SELECT ON public.ledger FROM} dt_reader",
	"CREATE OR REPLACE VIEW public.latest AS SELECT max(n) FROM public.journal",
	"CREATE TEMP TABLE passing (a int); DROP TABLE passing",
	"BEGIN CREATE TABLE public.undone (id int); DROP TABLE public.undone; RAISE 'undone'; EXCEPTION WHEN raise_exception THEN NULL; END",
}

// reactionsTo are what only a trigger on one event can do, because it asks about the command.
var reactionsTo = map[string][]string{
	"ddl_command_start": nil,
	"sql_drop": {
		"FOR o IN SELECT object_name FROM pg_event_trigger_dropped_objects() WHERE object_type = 'table' LOOP " +
			"EXECUTE format('DROP TABLE IF EXISTS public.%I', o.object_name || '_history'); END LOOP",
	},
	"ddl_command_end": {
		eachNewTable + "EXECUTE format('CREATE TABLE IF NOT EXISTS public.%I (LIKE %s)', o.relname || '_history', o.name); END LOOP",
		eachNewTable + "EXECUTE format('{GRANT SELECT ON %s TO dt_reader|ALTER TABLE %s ENABLE ROW LEVEL SECURITY|ALTER TABLE %s OWNER TO dt_app}', o.name); END LOOP",
		eachNewTable + "EXECUTE format('{ALTER TABLE %s ADD IF NOT EXISTS made timestamptz DEFAULT now()|CREATE INDEX ON %s (id)}', o.name); END LOOP",
	},
	"table_rewrite": {"EXECUTE format('COMMENT ON TABLE public.ledger IS %L', pg_event_trigger_table_rewrite_oid()::regclass)"},
}

const eachNewTable = "FOR o IN SELECT c.relname, d.object_identity AS name FROM pg_event_trigger_ddl_commands() d JOIN pg_class c ON c.oid = d.objid " +
	"WHERE d.command_tag LIKE 'CREATE TABLE%' AND d.object_type = 'table' AND c.relpersistence <> 't' LOOP "

// eventTrigger draws a trigger on an event. Its commands fire triggers too, down to a depth that it draws. It spares the
// commands on the marker, with which the test compares the regions.
func eventTrigger(r *rand.Rand, event string) string {
	reaction := one(r, reactions)
	if special := reactionsTo[event]; special != nil && r.IntN(2) == 0 {
		reaction = one(r, special)
	}
	return fmt.Sprintf("CREATE FUNCTION public.at_%[1]s() RETURNS event_trigger LANGUAGE plpgsql %[2]sAS $$ "+
		"DECLARE o record; depth int := coalesce(nullif(current_setting('dt.depth', true), ''), '0'); BEGIN "+
		"IF depth >= %[3]d OR current_query() ~ ' marker' THEN RETURN; END IF; PERFORM set_config('dt.depth', (depth + 1)::text, true); "+
		"BEGIN %[4]s; %[5]sEND; PERFORM set_config('dt.depth', depth::text, true); END $$; "+
		"CREATE EVENT TRIGGER at_%[1]s ON %[1]s EXECUTE FUNCTION public.at_%[1]s()",
		event, fill(r, "{SECURITY DEFINER |SECURITY DEFINER SET search_path = pg_catalog |}"), one(r, []int{1, 1, 2, 3}), fill(r, reaction),
		fill(r, "{|EXCEPTION WHEN OTHERS THEN NULL; }"))
}

// firing are commands that give the triggers much to react to.
var firing = []string{
	"CREATE SCHEMA shop# CREATE TABLE orders (id int PRIMARY KEY) CREATE TABLE stock (id int) CREATE VIEW sold AS TABLE orders",
	"CREATE TABLE {made#|t3} {(id serial PRIMARY KEY)|AS SELECT g AS id, random() AS v FROM generate_series(1, 5) g}",
	"DROP TABLE IF EXISTS made#, {t3|t2|future0} CASCADE",
	"DROP {TYPE mood|DOMAIN positive|FUNCTION stamp} CASCADE",
	"ALTER TABLE t1 {ADD drawn# float8 DEFAULT random()|ALTER a TYPE numeric USING random()|DROP c, ADD c uuid DEFAULT gen_random_uuid()}",
	"DROP OWNED BY dt_reader",
}

// underTriggers draws the application's event triggers, and commands that fire them. The try's other turns fire them too.
func underTriggers(r *rand.Rand) []func(*player) {
	install := []string{"CREATE TABLE public.ledger AS SELECT 1 AS v", "ALTER TABLE public.ledger OWNER TO dt_app"}
	for _, event := range []string{"ddl_command_start", "sql_drop", "ddl_command_end", "table_rewrite"} {
		if r.IntN(3) > 0 {
			install = append(install, eventTrigger(r, event))
		}
	}
	all := []func(*player){func(p *player) {
		for _, sql := range install {
			p.named("installer", superuser, "SET lock_timeout = '5s'; "+muteTriggers).run(sql)
		}
	}}
	for f := range family(3) {
		n := r.IntN(sessions)
		for _, text := range []string{firing[0], one(r, firing[1:]), one(r, firing[1:]), "DROP {SCHEMA shop#|SCHEMA shop#|TABLE shop#.orders} CASCADE"} {
			sql := f.fill(r, text)
			all = append(all, func(p *player) { p.session(n).run(sql) })
		}
	}
	return all
}
