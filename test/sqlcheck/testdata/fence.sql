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
            PERFORM FROM quorate.open_view o
          WHERE o.shard OPERATOR(pg_catalog.=) 'main'
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
            IF NOT FOUND THEN
                PERFORM quorate.refuse('main', command);
            END IF;
            END IF;
            RETURN true;
        ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            passed := quorate.pass(command, relation) IS NULL;
        END IF;
        PERFORM quorate.tell_session();
    ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
        IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL OR pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) '' THEN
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
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true));
    ELSE
        PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true)));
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
                RAISE INFO SQLSTATE 'QU001' USING MESSAGE = pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), CASE WHEN pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.tag'::pg_catalog.text,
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
        THEN quorate.send_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true));
    ELSE
        PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.send_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true)));
    END IF;
    RETURN true;
END
$function$

CREATE OR REPLACE FUNCTION quorate_fence.fence()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF (TG_ARGV IS NULL AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) 'read committed'
      AND pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started()) IS NOT TRUE THEN
        IF (TG_ARGV IS NULL AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started()
          AND pg_catalog.pg_snapshot_xmax(quorate.own_snapshot())::pg_catalog.text::bigint
              OPERATOR(pg_catalog.>) pg_catalog.pg_sequence_last_value('quorate.opened_below'::pg_catalog.regclass)) IS NOT TRUE THEN
            IF TG_ARGV IS NULL AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) 'quorate_passed' THEN
                RETURN NEW;
            ELSIF pg_catalog.to_regclass('quorate.open') IS NULL THEN
                RETURN NEW; -- restored outside a cluster
            END IF;
            FOUND := quorate.check_fence(TG_ARGV IS NOT NULL, TG_OP, TG_RELID); -- an assignment costs less than PERFORM
            RETURN NEW;
        END IF;
    END IF;
    IF quorate.announces() AND pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.=) '0' THEN
        IF quorate.may_tag('quorate.tags_from'::pg_catalog.regclass) AND (pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) ALL ('{"",wait}'::pg_catalog.text[])) IS NOT TRUE
           AND pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.<>) 'error' AND pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8' THEN
            RAISE INFO SQLSTATE 'QU001' USING MESSAGE = pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), CASE WHEN pg_catalog.quorate_pg_logical_emit_message(true, 'quorate.local.tag'::pg_catalog.text,
            pg_catalog.current_setting('quorate.tag', true)) IS NULL THEN ':' ELSE ':' END,
            pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::pg_catalog.text, true));
        ELSE
            FOUND := quorate.quick_announce();
        END IF;
    END IF;
    RETURN NEW;
END
$function$
