CREATE OR REPLACE FUNCTION quorate.check_fence(marked boolean, command text, relation oid)
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
DECLARE
    passed boolean; -- an assignment costs less than PERFORM
BEGIN
    IF marked THEN
        IF NOT pg_catalog.pg_relation_is_publishable(relation) AND quorate.stays_here(command, relation) THEN
            IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            PERFORM quorate.pass(command, relation);
            END IF;
            RETURN true;
        ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            passed := quorate.pass(command, relation) IS NULL;
        END IF;
        PERFORM quorate.tell_session();
    ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
        IF true THEN
            passed := quorate.pass(command, relation) IS NULL;
        ELSE
            PERFORM FROM quorate.open_view o
          WHERE o.shard OPERATOR(pg_catalog.=) 'main'
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
            IF NOT FOUND THEN
                PERFORM quorate.refuse('main', command);
            END IF;
        END IF;
    END IF;
    IF command OPERATOR(pg_catalog.=) 'TRUNCATE' THEN
        PERFORM quorate.mark_truncated(relation);
    END IF;
    RETURN true;
END
$function$

CREATE OR REPLACE FUNCTION quorate.pass(command text, relation oid)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
AS $function$
DECLARE
    noted pg_catalog.text; -- an assignment costs less than PERFORM
BEGIN
    PERFORM FROM quorate.open o
          WHERE o.shard OPERATOR(pg_catalog.=) 'main'
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
    IF NOT FOUND THEN
        PERFORM quorate.refuse('main', command);
        RETURN;
    ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
        IF NOT quorate.quick_enter('main', 1) THEN
            PERFORM quorate.enter('main', command, relation);
        END IF;
    ELSIF pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM quorate.announce();
    END IF;
    noted := CASE WHEN pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) ''
        THEN pg_catalog.set_config('backtrace_functions', 'quorate_passed', true) END;
END
$function$

CREATE OR REPLACE FUNCTION quorate.quick_announce()
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8' THEN
        RAISE INFO USING ERRCODE = 'QU001', MESSAGE = CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) quorate.name_transaction(pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true),
            quorate.final_log(pg_catalog.current_setting('quorate.wrote', true)));
    ELSE
        PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) quorate.name_transaction(pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true),
            quorate.final_log(pg_catalog.current_setting('quorate.wrote', true))));
    END IF;
    RETURN true;
END
$function$

CREATE OR REPLACE FUNCTION quorate.quick_enter(log text, number integer)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
AS $function$
DECLARE
    noted boolean; -- an assignment costs less than PERFORM
    slot  pg_catalog.text;
BEGIN
    IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL OR pg_catalog.current_setting('quorate.wrote', true) OPERATOR(pg_catalog.<>) ''
       OR pg_catalog.current_setting('quorate.sidecar', true) OPERATOR(pg_catalog.=) 'on' OR pg_catalog.current_setting('transaction_read_only') OPERATOR(pg_catalog.=) 'on' THEN
        RETURN false;
    END IF;
    noted := pg_catalog.num_nulls(pg_catalog.pg_try_advisory_xact_lock_shared(1903521650, number), pg_catalog.set_config('quorate.wrote', log, true),
        quorate.watch_draws(log)) IS NULL;
    IF NOT quorate.announces() THEN
        NULL;
    ELSIF (pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.=) '0' AND (pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) ALL ('{"",wait}'::pg_catalog.text[])) IS NOT TRUE
           AND pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.<>) 'error' AND pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8'
           AND pg_catalog.current_setting('quorate.final_log', true) OPERATOR(pg_catalog.=) log) IS NOT TRUE THEN
        NULL;
    ELSIF number OPERATOR(pg_catalog.=) 1 THEN
        IF pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started() THEN
            IF quorate.may_tag('quorate.tags_from'::pg_catalog.regclass) THEN
                RAISE INFO SQLSTATE 'QU001' USING MESSAGE = pg_catalog.concat('r1:0000000000000007:', pg_catalog.lpad(coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0)::pg_catalog.text, 14, '0'), CASE WHEN pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.tag'::pg_catalog.text,
            pg_catalog.current_setting('quorate.tag', true)) IS NULL THEN ':' ELSE ':' END,
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true));
                RETURN true;
            END IF;
        END IF;
    ELSE
        SELECT p.state OPERATOR(pg_catalog.->>) 'applied' INTO slot FROM quorate.published p
         WHERE p.shard OPERATOR(pg_catalog.=) log AND number OPERATOR(pg_catalog.<) 100000
           AND NOT EXISTS (SELECT FROM quorate.opening_time o WHERE o.shard OPERATOR(pg_catalog.=) log
                              AND o.opened OPERATOR(pg_catalog.>) least(pg_catalog.statement_timestamp(), pg_catalog.transaction_timestamp()));
        IF slot IS NOT NULL THEN
            RAISE INFO SQLSTATE 'QU001' USING MESSAGE = pg_catalog.concat('r1:0000000000000007:', number, pg_catalog.lpad(slot, 13, '0'), CASE WHEN pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.tag'::pg_catalog.text,
            pg_catalog.current_setting('quorate.tag', true)) IS NULL THEN ':' ELSE ':' END,
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true));
            RETURN true;
        END IF;
    END IF;
    IF pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM quorate.announce();
    END IF;
    RETURN true;
END
$function$

CREATE OR REPLACE FUNCTION quorate.tell_id()
 RETURNS boolean
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8' THEN
        RAISE INFO USING ERRCODE = 'QU001', MESSAGE = CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.send_tag() ELSE '' END OPERATOR(pg_catalog.||) quorate.name_transaction(pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true),
            quorate.final_log(pg_catalog.current_setting('quorate.wrote', true)));
    ELSE
        PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.send_tag() ELSE '' END OPERATOR(pg_catalog.||) quorate.name_transaction(pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true),
            quorate.final_log(pg_catalog.current_setting('quorate.wrote', true))));
    END IF;
    RETURN true;
END
$function$

CREATE OR REPLACE FUNCTION quorate_fence.fence()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF TG_ARGV IS NULL AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) 'quorate_passed' THEN
                RETURN NEW;
            ELSIF pg_catalog.to_regclass('quorate.open') IS NULL THEN
                RETURN NEW; -- restored outside a cluster
            END IF;
            FOUND := CASE WHEN TG_ARGV IS NULL AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' THEN quorate.pass(TG_OP, TG_RELID) IS NULL ELSE quorate.check_fence(TG_ARGV IS NOT NULL, TG_OP, TG_RELID) END; -- an assignment costs less than PERFORM
            RETURN NEW;
END
$function$

CREATE OR REPLACE FUNCTION quorate_fence.fence_2()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed_2' THEN
        IF pg_catalog.to_regclass('quorate.gate_2') IS NULL THEN
            RETURN NULL; -- restored outside a cluster
        END IF;
        FOUND := quorate_fence.pass_2(TG_OP, TG_RELID); -- an assignment costs less than PERFORM
    END IF;
    IF TG_NARGS OPERATOR(pg_catalog.>) 0 THEN
        PERFORM quorate.tell_session() WHERE pg_catalog.pg_relation_is_publishable(TG_RELID) OR NOT quorate.stays_here(TG_OP, TG_RELID); -- see quorate.attend
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'TRUNCATE' THEN
        PERFORM quorate.mark_truncated(TG_RELID);
    END IF;
    RETURN NULL;
END
$function$

CREATE OR REPLACE FUNCTION quorate_fence.pass_2(command text, relation oid)
 RETURNS boolean
 LANGUAGE plpgsql
 SECURITY DEFINER
AS $function$
DECLARE
    log pg_catalog.text;
BEGIN
    SELECT o.log INTO log FROM quorate.gate_2 o WHERE o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
    IF (CASE WHEN log OPERATOR(pg_catalog.=) 'eu' THEN quorate.quick_enter('eu', 2) END) THEN
        log := CASE WHEN pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) ''
            THEN pg_catalog.set_config('backtrace_functions', 'quorate_passed_2', true) END;
    ELSIF (log OPERATOR(pg_catalog.<>) 'eu' AND pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) 'quorate_passed') IS NOT TRUE THEN
        PERFORM quorate.enter('eu', command, relation); -- unless the shard is folded, and the transaction has entered main's log
    END IF;
    RETURN true;
END
$function$

CREATE OR REPLACE FUNCTION quorate_fence.row_2()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed_2' THEN
        IF pg_catalog.to_regclass('quorate.gate_2') IS NOT NULL THEN
            FOUND := CASE WHEN NOT quorate.is_replay() THEN quorate_fence.pass_2(TG_OP, TG_RELID) END;
        END IF;
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'DELETE' THEN
        RETURN OLD;
    END IF;
    RETURN NEW;
END
$function$
