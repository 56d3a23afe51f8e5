-- PostgreSQL does not decode changes of large objects. The wrappers of builtins.sql call the
-- functions below, which send them as messages in main's log. Any role can call these, so they
-- believe no argument: they send what the catalogs show that this transaction has written.
-- They use indexes, because a session keeps the plans that it made while the catalogs were empty.

-- enter_large_objects passes the fence. paxosctl verify waits for the lock.
CREATE OR REPLACE FUNCTION quorate.enter_large_objects(command text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.lost_features() ? 'large_objects' THEN PERFORM quorate.require('large_objects'); END IF;
    PERFORM quorate.pass(command, 0);
    LOCK TABLE pg_largeobject_metadata IN ROW EXCLUSIVE MODE;
END $$;

CREATE OR REPLACE FUNCTION quorate.large_object_page() RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$ SELECT current_setting('block_size')::bigint / 4 $$;

-- The server does not say which object a descriptor belongs to. quorate.descriptors does, for
-- those that can write.
CREATE OR REPLACE FUNCTION quorate.large_object_opened(descriptor integer, object oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('quorate.descriptors', (coalesce(nullif(current_setting('quorate.descriptors', true), ''), '{}')::jsonb || jsonb_build_object(descriptor, object))::text, true);
END $$;

CREATE OR REPLACE FUNCTION quorate.large_object_of(descriptor integer) RETURNS oid
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN nullif(current_setting('quorate.descriptors', true), '')::jsonb->>descriptor::text;
END $$;

-- send_pages sends the pages of a range that this transaction has written, and returns how many.
CREATE OR REPLACE FUNCTION quorate.send_pages(object oid, first integer, last integer) RETURNS integer
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    at_once CONSTANT integer := 256;
    pages   text;
    n       integer;
    sent    integer := 0;
BEGIN
    LOOP
        SELECT json_object_agg(p.pageno * quorate.large_object_page(), encode(p.data, 'base64')), count(*), max(p.pageno) INTO pages, n, first
          FROM (SELECT l.pageno, l.data FROM pg_largeobject l WHERE l.loid = object AND l.pageno BETWEEN first AND last AND quorate.is_own(l.xmin) ORDER BY l.pageno LIMIT at_once) p;
        EXIT WHEN n = 0;
        PERFORM quorate.send('quorate.ddl.large_object', format('{"op": "write", "oid": %s, "pages": %s}', object, pages));
        sent := sent + n;
        EXIT WHEN n < at_once OR first = last;
        first := first + 1;
    END LOOP;
    RETURN sent;
END $$;

-- check_written refuses to go on unless this transaction has written that page.
CREATE OR REPLACE FUNCTION quorate.check_written(object oid, page integer) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.enter_large_objects('a write to a large object');
    IF EXISTS (SELECT FROM pg_largeobject l WHERE l.loid = object AND l.pageno = page AND quorate.is_own(l.xmin)) THEN
        RETURN;
    ELSIF object IS NOT NULL AND current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        PERFORM quorate.refuse_overlap(object); -- see large_object_written
    END IF;
    RAISE EXCEPTION USING ERRCODE = '55000', MESSAGE = 'cannot tell which large object was written',
        HINT = 'Open it again with lo_open after RESET ALL.';
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_overlap(object oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE serialization_failure USING MESSAGE = format('could not serialize access due to a concurrent change of large object %s', object),
        HINT = 'The transaction might succeed if retried.';
END $$;

-- Other regions repeat changes in the order of the commits. Writes to different pages give the
-- same result in any order; a write and a truncation or an unlink do not. So these exclude each
-- other, by the lock on the object's row.
--
-- A write replaces the newest version of a page, whatever the transaction's snapshot. If the snapshot
-- shows an older version, the index may return that one instead of the transaction's own. So the
-- write fails unless every page of its range was sent.
CREATE OR REPLACE FUNCTION quorate.large_object_written(object oid, start bigint, bytes bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    page  CONSTANT bigint := quorate.large_object_page();
    first CONSTANT integer := start / page;
    last  CONSTANT integer := (start + bytes - 1) / page;
BEGIN
    IF bytes = 0 THEN
        RETURN;
    END IF;
    PERFORM quorate.check_written(object, first);
    PERFORM FROM pg_largeobject_metadata m WHERE m.oid = object FOR KEY SHARE;
    IF NOT FOUND THEN
        PERFORM quorate.refuse_overlap(object);
    END IF;
    IF quorate.send_pages(object, first, last) <> last - first + 1 THEN
        PERFORM quorate.refuse_overlap(object);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.large_object_truncated(object oid, bytes bigint) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_quorate_builtins, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    descriptor integer;
BEGIN
    PERFORM quorate.check_written(object, (bytes / quorate.large_object_page())::integer); -- a truncation always writes its last page
    PERFORM FROM pg_largeobject_metadata m WHERE m.oid = object FOR UPDATE;
    IF FOUND THEN
        descriptor := quorate_lo_open(object, 131072); -- INV_WRITE: it sees all commits, at any isolation level
    END IF;
    IF lo_lseek64(descriptor, 0, 2) IS DISTINCT FROM bytes THEN -- SEEK_END
        PERFORM quorate.refuse_overlap(object);
    END IF;
    PERFORM lo_close(descriptor), quorate.send('quorate.ddl.large_object', format('{"op": "truncate", "oid": %s, "bytes": %s}', object, bytes));
END $$;

-- note_large_object_owner sees to it that quorate.owned has an object of a role that owns any, so
-- that REASSIGN OWNED is noticed. Unlike note_owned it does not read all that the role owns.
CREATE OR REPLACE FUNCTION quorate.note_large_object_owner(owner oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM quorate.owned WHERE (role, classid, objid) IN (
        SELECT o.role, o.classid, o.objid FROM quorate.owned o WHERE o.role = owner AND o.classid = 'pg_largeobject'::regclass
           AND NOT EXISTS (SELECT FROM pg_largeobject_metadata m WHERE m.oid = o.objid OFFSET 0) -- by index, whatever the statistics
           FOR UPDATE SKIP LOCKED);
    IF NOT EXISTS (SELECT FROM quorate.owned o WHERE o.role = owner) THEN
        INSERT INTO quorate.owned (role, classid, objid)
        SELECT d.refobjid, d.classid, d.objid FROM pg_shdepend d
         WHERE d.refclassid = 'pg_authid'::regclass AND d.refobjid = owner AND d.deptype = 'o' AND d.objsubid = 0
           AND d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND d.classid NOT IN ('pg_event_trigger'::regclass, 'pg_subscription'::regclass,
               'pg_default_acl'::regclass, 'pg_user_mapping'::regclass)
           AND NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = d.objid AND d.classid = 'pg_class'::regclass AND c.relpersistence = 't') LIMIT 1
        ON CONFLICT DO NOTHING;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.large_object_created(object oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    made  pg_largeobject_metadata;
    owner text;
BEGIN
    PERFORM quorate.enter_large_objects('lo_create');
    SELECT * INTO made FROM pg_largeobject_metadata m WHERE m.oid = object AND quorate.is_own(m.xmin);
    -- Other regions know the owner by name: see lock_role_names.
    SELECT a.rolname INTO owner FROM pg_authid a WHERE a.oid = made.lomowner FOR KEY SHARE;
    IF NOT FOUND OR EXISTS (SELECT FROM pg_largeobject l WHERE l.loid = object AND NOT quorate.is_own(l.xmin)) THEN
        PERFORM quorate.refuse_overlap(object);
    END IF;
    IF made.lomowner >= 16384 AND quorate.sent_names()->>made.lomowner::text IS DISTINCT FROM owner OR quorate.gave_away() THEN
        PERFORM quorate.send_globals();
    END IF;
    PERFORM quorate.note_large_object_owner(made.lomowner),
            quorate.send('quorate.ddl.large_object', jsonb_build_object('op', 'create', 'oid', object, 'owner', owner, 'acl', made.lomacl::text)::text),
            quorate.send_pages(object, 0, 2147483647);
END $$;

-- large_object_goes sends a REASSIGN OWNED of this transaction while the object by which it is noticed
-- still exists.
CREATE OR REPLACE FUNCTION quorate.large_object_goes(object oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM quorate.owned o JOIN pg_largeobject_metadata m ON m.oid = object AND m.lomowner <> o.role
                WHERE o.classid = 'pg_largeobject'::regclass AND o.objid = object) THEN
        PERFORM quorate.send_globals();
    END IF;
END $$;

CREATE OR REPLACE FUNCTION quorate.large_object_unlinked(object oid) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_quorate_builtins, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    PERFORM quorate.enter_large_objects('lo_unlink');
    -- This fails if the object exists, and keeps others from creating it until the commit.
    PERFORM quorate_lo_unlink(quorate_lo_create(object));
    PERFORM quorate.note_large_object_owner(o.role) FROM quorate.owned o WHERE o.classid = 'pg_largeobject'::regclass AND o.objid = object;
    PERFORM quorate.send('quorate.ddl.large_object', format('{"op": "unlink", "oid": %s}', object));
END $$;

-- large_object_kind classifies a command on a large object for classify_ddl as lasting.
-- Other regions repeat the command, because the object has the same number.
CREATE OR REPLACE FUNCTION quorate.large_object_kind() RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK TABLE pg_largeobject_metadata IN ROW EXCLUSIVE MODE; -- see enter_large_objects
    RETURN 'l';
END $$;

-- replay_large_object applies one of these messages. It writes the catalogs itself: lo_create would
-- choose owner and privileges, and lo_unlink keeps a lock for each object, too many for a batch.
CREATE OR REPLACE FUNCTION quorate.replay_large_object(message jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_quorate_builtins, pg_temp AS $$
DECLARE
    object     CONSTANT oid := message->>'oid';
    class      CONSTANT oid := 'pg_largeobject'::regclass;
    owner      oid;
    acl        aclitem[];
    descriptor integer;
BEGIN
    IF quorate.lost_features() ? 'large_objects' THEN PERFORM quorate.require('large_objects'); END IF;
    CASE message->>'op'
    WHEN 'write' THEN
        PERFORM quorate_lo_put(object, p.key::bigint, decode(p.value, 'base64')) FROM jsonb_each_text(message->'pages') p;
    WHEN 'truncate' THEN
        descriptor := quorate_lo_open(object, 131072);
        PERFORM quorate_lo_truncate64(descriptor, (message->>'bytes')::bigint);
        PERFORM lo_close(descriptor);
    WHEN 'create' THEN
        owner := quote_ident(message->>'owner')::regrole;
        acl := CASE message->>'acl' WHEN '{}' THEN acldefault('c', 0) ELSE (message->>'acl')::aclitem[] END; -- see acl_constant
        IF EXISTS (SELECT FROM pg_largeobject_metadata m WHERE m.oid = object) THEN -- older than the installation, and here only
            PERFORM quorate.replay_large_object(message || '{"op": "unlink"}');
        END IF;
        INSERT INTO pg_largeobject_metadata (oid, lomowner, lomacl) VALUES (object, owner, acl);
        INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
        SELECT d.oid, class, object, 0, 'pg_authid'::regclass, r.role, CASE r.role WHEN owner THEN 'o' ELSE 'a' END::"char"
          FROM pg_database d, (SELECT owner UNION SELECT unnest(ARRAY[a.grantor, a.grantee]) FROM aclexplode(acl) a) r (role)
         WHERE d.datname = current_database() AND r.role >= 16384;
        PERFORM quorate.note_large_object_owner(owner);
    WHEN 'unlink' THEN
        DELETE FROM pg_largeobject_metadata m WHERE m.oid = object RETURNING m.lomowner INTO owner;
        DELETE FROM pg_largeobject l WHERE l.loid = object;
        DELETE FROM pg_description d WHERE d.objoid = object AND d.classoid = class;
        DELETE FROM pg_seclabel l WHERE l.objoid = object AND l.classoid = class;
        DELETE FROM pg_shdepend d WHERE d.classid = class AND d.objid = object AND d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database());
        PERFORM quorate.note_large_object_owner(owner);
    END CASE;
END $$;

-- large_objects is what regions compare of each object beside its pages.
CREATE OR REPLACE VIEW quorate.large_objects AS
    SELECT m.oid, pg_catalog.pg_get_userbyid(m.lomowner) AS owner, d.description AS comment,
           ARRAY(SELECT a::text COLLATE "C" FROM pg_catalog.unnest(coalesce(m.lomacl, pg_catalog.acldefault('L', m.lomowner))) a ORDER BY 1) AS privileges
      FROM pg_catalog.pg_largeobject_metadata m LEFT JOIN pg_catalog.pg_description d ON d.objoid = m.oid AND d.classoid = 'pg_catalog.pg_largeobject'::pg_catalog.regclass;
