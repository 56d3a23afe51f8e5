-- The hash of an enum's value is that of its OID, which differs between regions. So in a table that is partitioned by such a hash,
-- each region has the same rows in other partitions, and replay writes them through that table. A command that takes the rows
-- of one partition would take other rows elsewhere. So it is refused. The same holds for the other keys that package partitionkey finds.

-- partitioned_by_oid returns the topmost table that is partitioned so, among a table and its ancestors; null if there is none.
CREATE OR REPLACE FUNCTION quorate.partitioned_by_oid(relation oid) RETURNS regclass
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    -- Most keys are numbers, texts or dates. Their operator classes show that, and spare the session a long plan.
    IF NOT EXISTS (SELECT FROM pg_partition_ancestors(relation) p, LATERAL (SELECT * FROM pg_partitioned_table h WHERE h.partrelid = p.relid OFFSET 0) h, unnest(h.partclass) class
                    WHERE (SELECT o.opcintype FROM pg_opclass o WHERE o.oid = class LIMIT 1) = ANY ('{oid,anyenum,anyarray,anyrange,anymultirange,record}'::regtype[])) THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT p.relid FROM pg_partition_ancestors(relation) WITH ORDINALITY p (relid, height),
                   LATERAL (SELECT * FROM pg_partitioned_table h WHERE h.partrelid = p.relid OFFSET 0) h
             WHERE /* partitionkey.ByOID */ AND pg_relation_is_publishable(p.relid) ORDER BY p.height DESC LIMIT 1);
END $$;

CREATE OR REPLACE FUNCTION quorate.refuse_hashed(command text, hashed regclass) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT quorate.is_replay() THEN
        RAISE EXCEPTION USING ERRCODE = '0A000', MESSAGE = format('cannot replicate %s for a part of table %s, whose partition key depends on OIDs, as the hash of an enum does', command, hashed),
            DETAIL = 'Each region has other rows in such a partition.',
            HINT = 'Run the command on the whole table, delete rows by their values, or copy them into a new table.';
    END IF;
END $$;

-- hashed_partition is an AFTER TRUNCATE trigger of each such partition. Its name ends with the OID of the partitioned table.
CREATE OR REPLACE FUNCTION quorate_fence.hashed_partition() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hashed CONSTANT regclass := quorate.partitioned_by_oid(TG_RELID);
BEGIN
    IF EXISTS (SELECT FROM pg_partition_tree(hashed) t WHERE t.isleaf
                  AND (pg_relation_size(t.relid) > 0 OR NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = t.relid AND quorate.is_own(c.xmin)))) THEN
        PERFORM quorate.refuse_hashed('TRUNCATE', hashed);
    END IF;
    RETURN NULL;
END $$;

-- mark_hashed gives that trigger to the partitions among a table and its descendants that lack it, or in which it is disabled.
CREATE OR REPLACE FUNCTION quorate.mark_hashed(relation oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    leaf record;
BEGIN
    FOR leaf IN SELECT m.member, ('quorate_hashed_' || h.hashed::oid)::name AS name FROM unnest(quorate.family(relation)) m (member), quorate.partitioned_by_oid(m.member) h (hashed)
                 WHERE h.hashed IS NOT NULL AND EXISTS (SELECT FROM pg_class c WHERE c.oid = m.member AND c.relkind = 'r') LOOP
        IF NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = leaf.member AND t.tgname = leaf.name) THEN
            PERFORM quorate.add_trigger(leaf.member, leaf.name, 'quorate_fence.hashed_partition()'::regprocedure, 32, 'A');
        ELSE
            UPDATE pg_trigger t SET tgenabled = 'A', tgisinternal = true WHERE t.tgrelid = leaf.member AND t.tgname = leaf.name AND NOT (t.tgenabled = 'A' AND t.tgisinternal);
            CONTINUE WHEN NOT FOUND;
        END IF;
        UPDATE pg_class c SET relhastriggers = true WHERE c.oid = leaf.member; -- which makes sessions read the triggers again
    END LOOP;
END $$;

-- mark_all_hashed does so for a database that Quorate has just been installed in, or that has just been copied.
CREATE OR REPLACE FUNCTION quorate.mark_all_hashed() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.mark_hashed(h.partrelid) FROM pg_partitioned_table h WHERE h.partstrat <> 'l' AND quorate.partitioned_by_oid(h.partrelid) = h.partrelid;
END $$;

-- admit_attached runs after ATTACH PARTITION. The rows that such a partition brings belong elsewhere in other regions.
CREATE OR REPLACE FUNCTION quorate.admit_attached(parent oid, attached oid) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF quorate.partitioned_by_oid(parent) IS NOT NULL AND EXISTS (SELECT FROM unnest(quorate.family(attached)) member WHERE pg_relation_size(member) > 0) THEN
        PERFORM quorate.refuse_hashed('ATTACH PARTITION with rows', quorate.partitioned_by_oid(parent));
    END IF;
END $$;

-- refuse_dropped_hashed runs after a command has dropped objects. The trigger's name shows that a table was such a partition.
CREATE OR REPLACE FUNCTION quorate.refuse_dropped_hashed() RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM quorate.refuse_hashed('DROP', quorate.partitioned_by_oid(substring(d.address_names[3] FROM '^quorate_hashed_(\d{1,10})$')::oid))
       FROM pg_event_trigger_dropped_objects() d WHERE d.object_type = 'trigger' AND d.address_names[3] LIKE 'quorate\_hashed\_%';
END $$;
