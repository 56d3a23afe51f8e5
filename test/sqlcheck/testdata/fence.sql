CREATE OR REPLACE FUNCTION quorate.pass(command text, relation oid)
 RETURNS void
 LANGUAGE plpgsql
 SECURITY DEFINER
AS $function$
BEGIN
    PERFORM FROM quorate.open o
          WHERE o.shard OPERATOR(pg_catalog.=) 'main'
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
    IF NOT FOUND THEN
        PERFORM quorate.refuse('main', command);
        RETURN;
    END IF;
    IF pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) '' THEN
        PERFORM quorate.announce();
    END IF;
    IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.=) '' THEN
        PERFORM pg_catalog.set_config('backtrace_functions', 'quorate_passed', true);
    END IF;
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
        pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true));
    ELSE
        PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.send_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
        pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true)));
    END IF;
    RETURN true;
END
$function$

CREATE OR REPLACE FUNCTION quorate_fence.fence()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF TG_NARGS OPERATOR(pg_catalog.=) 0 AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) 'read committed'
      AND pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started() THEN
        IF quorate.announces() AND pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.=) '0' THEN
            IF pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8' THEN
                RAISE INFO USING ERRCODE = 'QU001', MESSAGE = CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
        pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true));
            ELSE
                PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
        pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true)));
            END IF;
        END IF;
        RETURN NEW;
    END IF;
    IF TG_NARGS OPERATOR(pg_catalog.=) 0 AND TG_OP OPERATOR(pg_catalog.<>) 'TRUNCATE' AND pg_catalog.pg_sequence_last_value('quorate.opened'::pg_catalog.regclass) OPERATOR(pg_catalog.=) quorate.started()
      AND pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::pg_catalog.text::bigint
          OPERATOR(pg_catalog.>) pg_catalog.pg_sequence_last_value('quorate.opened_below'::pg_catalog.regclass) THEN
        IF quorate.announces() AND pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.=) '0' THEN
            IF pg_catalog.pg_client_encoding() OPERATOR(pg_catalog.=) 'UTF8' THEN
                RAISE INFO USING ERRCODE = 'QU001', MESSAGE = CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
        pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true));
            ELSE
                PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.quick_tag() ELSE '' END OPERATOR(pg_catalog.||) pg_catalog.concat('r1:0000000000000007:', coalesce(pg_catalog.pg_sequence_last_value('quorate.reached'::pg_catalog.regclass), 0), ':',
        pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true)));
            END IF;
        END IF;
        RETURN NEW;
    END IF;
    IF TG_NARGS OPERATOR(pg_catalog.>) 0 THEN
        IF pg_catalog.to_regclass('quorate.open') IS NULL THEN
            RETURN NEW; -- restored outside a cluster
        ELSIF NOT pg_catalog.pg_relation_is_publishable(TG_RELID) AND quorate.stays_here(TG_OP, TG_RELID) THEN
            IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            PERFORM FROM quorate.open_view o
          WHERE o.shard OPERATOR(pg_catalog.=) 'main'
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
            IF NOT FOUND THEN
                PERFORM quorate.refuse('main', TG_OP);
            END IF;
            END IF;
            RETURN NEW;
        ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            PERFORM quorate.pass(TG_OP, TG_RELID);
        END IF;
        PERFORM quorate.tell_session();
    ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
        IF pg_catalog.to_regclass('quorate.open') IS NULL THEN
            RETURN NEW; -- restored outside a cluster
        ELSIF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL OR pg_catalog.current_setting('quorate.announced', true) OPERATOR(pg_catalog.<>) '' THEN
            PERFORM quorate.pass(TG_OP, TG_RELID);
        ELSE
            PERFORM FROM quorate.open_view o
          WHERE o.shard OPERATOR(pg_catalog.=) 'main'
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
            IF NOT FOUND THEN
                PERFORM quorate.refuse('main', TG_OP);
            END IF;
        END IF;
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'TRUNCATE' THEN
        PERFORM quorate.mark_truncated(TG_RELID);
    END IF;
    RETURN NEW;
END
$function$
