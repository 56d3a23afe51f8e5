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
    ELSIF (pg_catalog.current_setting('quorate.wrote', true) OPERATOR(pg_catalog.=) 'main') IS NOT TRUE THEN
        PERFORM quorate.enter('main', command, relation);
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
        THEN quorate.send_tag() ELSE '' END OPERATOR(pg_catalog.||) quorate.name_transaction(pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true),
            quorate.final_log(pg_catalog.current_setting('quorate.wrote', true)));
    ELSE
        PERFORM quorate.tell_gateway('QU001', CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' THEN quorate.unmute() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.commit', true) OPERATOR(pg_catalog.<>) '' THEN quorate.commit_early() ELSE '' END OPERATOR(pg_catalog.||) CASE WHEN pg_catalog.current_setting('quorate.tag', true) OPERATOR(pg_catalog.<>) ''
        THEN quorate.send_tag() ELSE '' END OPERATOR(pg_catalog.||) quorate.name_transaction(pg_catalog.set_config('quorate.announced', pg_catalog.pg_current_xact_id()::text, true),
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
    IF TG_NARGS OPERATOR(pg_catalog.>) 0 THEN
        IF pg_catalog.to_regclass('quorate.open') IS NULL THEN
            RETURN NEW; -- restored outside a cluster
        ELSIF NOT pg_catalog.pg_relation_is_publishable(TG_RELID) AND quorate.stays_here(TG_OP, TG_RELID) THEN
            IF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            PERFORM quorate.pass(TG_OP, TG_RELID);
            END IF;
            RETURN NEW;
        ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
            PERFORM quorate.pass(TG_OP, TG_RELID);
        END IF;
        PERFORM quorate.tell_session();
    ELSIF pg_catalog.current_setting('backtrace_functions') OPERATOR(pg_catalog.<>) 'quorate_passed' THEN
        IF pg_catalog.to_regclass('quorate.open') IS NULL THEN
            RETURN NEW; -- restored outside a cluster
        ELSIF true THEN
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

CREATE OR REPLACE FUNCTION quorate_fence.fence_2()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.to_regclass('quorate.gate_2') IS NULL THEN
        RETURN NULL; -- restored outside a cluster
    END IF;
    PERFORM FROM quorate.gate_2_view o
      WHERE o.log OPERATOR(pg_catalog.=) pg_catalog.current_setting('quorate.wrote', true)
        AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
    IF NOT FOUND THEN
        PERFORM quorate.enter('eu', TG_OP, TG_RELID);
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

CREATE OR REPLACE FUNCTION quorate_fence.row_2()
 RETURNS trigger
 LANGUAGE plpgsql
AS $function$
BEGIN
    IF pg_catalog.current_setting('quorate.wrote', true) IS DISTINCT FROM 'eu' AND pg_catalog.to_regclass('quorate.gate_2') IS NOT NULL THEN
        PERFORM FROM quorate.gate_2_view o
          WHERE o.log OPERATOR(pg_catalog.=) pg_catalog.current_setting('quorate.wrote', true)
            AND o.postmaster_start OPERATOR(pg_catalog.=) pg_catalog.pg_postmaster_start_time();
        IF NOT FOUND THEN
            PERFORM quorate.enter('eu', TG_OP, TG_RELID);
        END IF;
    END IF;
    IF TG_OP OPERATOR(pg_catalog.=) 'DELETE' THEN
        RETURN OLD;
    END IF;
    RETURN NEW;
END
$function$
