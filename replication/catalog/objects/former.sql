-- This file brings the schema of any earlier release to where the other files begin. It runs first, in the transaction that
-- replaces the functions, so the log level and the code that writes at that level change together. It is no migration, because
-- a region may return to the last release until the level has risen. Each statement must be safe to repeat.

-- Replay goes by what an entry holds, so a follower can apply an old backlog at this level. The row's xmin is the time of the
-- last rise, which unsent_changes and topics.sql read.
UPDATE quorate.level SET level = /* catalog.LevelMin */ WHERE level < /* catalog.LevelMin */;

-- A database without shards may have skipped version 9.
CREATE TABLE IF NOT EXISTS quorate.position (name text PRIMARY KEY, slot bigint NOT NULL) WITH (fillfactor = 50);

ALTER TABLE IF EXISTS quorate.last_mark SET LOGGED;

-- note_owned records other objects of these roles when the state of roles is next kept.
DELETE FROM quorate.owned WHERE classid IN ('pg_catalog.pg_default_acl'::pg_catalog.regclass, 'pg_catalog.pg_user_mapping'::pg_catalog.regclass);

-- These triggers of the application's tables go without a lock: a client may hold one in a COMMIT that waits for this sidecar.
-- Writing a table's row in pg_class makes every session reload its triggers. Install then gives the tables today's reports.
WITH gone AS (
    DELETE FROM pg_catalog.pg_trigger t WHERE t.oid IN (
        SELECT d.objid FROM pg_catalog.pg_depend d
         WHERE d.classid = 'pg_catalog.pg_trigger'::pg_catalog.regclass AND d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass
           AND d.refobjid = pg_catalog.to_regprocedure('quorate_fence.report_generated(oid, record, boolean)')
        UNION ALL
        SELECT a.oid FROM pg_catalog.pg_trigger a JOIN pg_catalog.pg_proc p ON p.oid = a.tgfoid
         WHERE a.tgname = 'quorate_announce' AND p.pronamespace = pg_catalog.to_regnamespace('quorate_fence'))
    RETURNING t.tableoid, t.oid, t.tgrelid),
free AS (DELETE FROM pg_catalog.pg_depend d USING gone g WHERE d.classid = g.tableoid AND d.objid = g.oid)
UPDATE pg_catalog.pg_class c SET relhastriggers = true WHERE c.oid IN (SELECT g.tgrelid FROM gone g);

DROP VIEW IF EXISTS quorate.misplaced, quorate.spanning;

-- These take a view and a trigger of Quorate's own with them.
DROP FUNCTION IF EXISTS quorate.carries_labels(), quorate.replace_log_columns() CASCADE;

DROP FUNCTION IF EXISTS
    quorate.about_invalid_index(text), quorate.add_trigger(oid, name, oid, integer, "char", pg_node_tree),
    quorate.admit_ddl(text, text, text, boolean), quorate.announce_globals(boolean), quorate.as_elsewhere(text, text), quorate.attach_announce(oid),
    quorate.attach_announce_all(), quorate.await_ddl(), quorate.await_writers(text), quorate.collect_effects(text, jsonb, oid[], text, boolean, text),
    quorate.callers_of(oid[]), quorate.command_objects(text), quorate.committed_slot(text), quorate.dependency_keys(text, text[]), quorate.detached(oid, text, text),
    quorate.due_privileges(text, name, name, oid, integer), quorate.early_holders(text[], boolean), quorate.fixed_bounds(oid[], text),
    quorate.fixed_checks(oid[], oid[]), quorate.fixed_defaults(oid[]), quorate.guard_enums(), quorate.has_time_word(text), quorate.identify(oid),
    quorate.inspect_tables(text, oid[], oid[], boolean), quorate.keep_event_trigger(name), quorate.keep_globals(text[], text[]),
    quorate.large_object_functions(), quorate.lock_object(oid, oid), quorate.lock_objects(text), quorate.missing_values(oid[]),
    quorate.named(text, text), quorate.named_grant(text), quorate.new_privileges(), quorate.object_keys(text, text[], text[], text[]),
    quorate.owns_something(oid), quorate.place_parts(), quorate.record_footprint(text, jsonb, text), quorate.refills(text, text), quorate.refuse_large_objects(),
    quorate.refuse_overtaken(), quorate.refuse_unfixed_times(text, text, oid[]), quorate.report_at_level(), quorate.require_level(integer, text),
    quorate.restore_marks(text[], text[]), quorate.run_with_loans(oid, text, text), quorate.send_relations(boolean),
    quorate.sends_unreported_in(name), quorate.set_exempt(oid[], boolean), quorate.settings_of_calls(text), quorate.shows_time(text),
    quorate.slow_down(integer), quorate.snapshot_may_hide_draws(oid[]), quorate.take_names(), quorate.told_id(), quorate.varying(pg_node_tree), quorate.varying_conversions(),
    quorate.varying_text(text), quorate.varying_using(text), quorate.was_drawn_from(regclass), quorate.watch_drops(), quorate.watch_long_commands(), quorate.watch_types(),
    quorate.whole_row_clause(name, oid), quorate.with_fixed_times(text, text, oid[]), quorate.with_temporary_functions(text),
    quorate.write_report(oid, text, text), quorate_fence.announce(), quorate_fence.announce_changes(),
    quorate_fence.report_generated(oid, record, boolean);
