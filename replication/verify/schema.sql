-- Every object that a schema dump would name, with a digest of its definition, owner
-- and grants. Objects of extensions go by the extension's version, our own not at all.
-- Privileges that are those of a new object count as none, because a dump says nothing of
-- them. The order in which privileges were granted does not count: PostgreSQL sorts some by
-- the numbers of the roles. pg_attver, which newer versions add to each column, is each
-- database's own, and so is the index by which CLUSTER sorted a table. So are the keys that
-- refer to single partitions. PostgreSQL writes name IN ('a', 'b') with other casts once the
-- definition was restored from a dump, if name is a varchar, and gives a type to each NULL
-- that stands for an attribute that was added to a composite type later. Tables without a key
-- get their replica identity from Quorate in each region.
-- The second digest is equal in all major versions. From 16 on a view of one relation names its
-- columns without that, 17 adds MAINTAIN to all other privileges on a table, and 18 lists NOT NULL
-- as constraints of tables, which have no second digest. 17 lists it as one of domains.
-- $1 restricts the objects to those with these names, unless it is null. With $2 the first digest leaves out what
-- a restore, and so seeding, changes in the text of expressions: casts, which move into an array; the names that AS gives,
-- which constants gain; and parentheses and spaces, because (a AND b) AND c, as BETWEEN makes it, becomes one list.
-- Options are sorted then, too.
WITH home AS (
    SELECT n.oid, n.nspname FROM pg_namespace n
     WHERE n.nspname NOT LIKE 'pg\_%' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence')),
member AS (SELECT d.classid, d.objid FROM pg_depend d WHERE d.deptype = 'e'),
relation AS (
    SELECT c.*, format('%I.%I', h.nspname, c.relname) AS name FROM pg_class c JOIN home h ON h.oid = c.relnamespace
     WHERE c.relpersistence <> 't' AND NOT (c.relkind = 'i' AND c.relname ~ '^quorate_ahead_[0-9a-f]{32}$')
       AND NOT EXISTS (SELECT FROM member m WHERE m.classid = 'pg_class'::regclass AND m.objid = c.oid)),
definition(kind, name, of) AS (
    SELECT 'schema', h.nspname::text, ROW(pg_get_userbyid(n.nspowner), nullif((SELECT array_agg(a::text ORDER BY a::text) FROM unnest(n.nspacl) a),
           (SELECT array_agg(a::text ORDER BY a::text) FROM unnest(acldefault('n', n.nspowner)) a)), obj_description(n.oid, 'pg_namespace'))::text
      FROM home h JOIN pg_namespace n ON n.oid = h.oid
    UNION ALL
    SELECT 'relation', r.name, ROW(r.relkind, r.relpersistence, pg_get_userbyid(r.relowner), CASE WHEN r.relreplident = 'f' AND NOT EXISTS (
               SELECT FROM pg_index i WHERE i.indrelid = r.oid AND i.indisprimary AND i.indimmediate) THEN 'd' ELSE r.relreplident END, r.relrowsecurity, r.relforcerowsecurity,
           r.relispopulated, CASE WHEN $2::boolean THEN (SELECT array_agg(o ORDER BY o COLLATE "C") FROM unnest(r.reloptions) o) ELSE r.reloptions END, nullif((SELECT array_agg(a::text ORDER BY a::text) FROM unnest(r.relacl) a),
               (SELECT array_agg(a::text ORDER BY a::text) FROM unnest(acldefault(CASE r.relkind WHEN 'S' THEN 's'::"char" ELSE 'r' END, r.relowner)) a)), obj_description(r.oid, 'pg_class'),
           CASE WHEN r.relkind IN ('v', 'm') THEN pg_get_viewdef(r.oid) END, CASE WHEN r.relkind = 'p' THEN pg_get_partkeydef(r.oid) END,
           pg_get_expr(r.relpartbound, r.oid), (SELECT array_agg(i.inhparent::regclass::text ORDER BY i.inhseqno) FROM pg_inherits i WHERE i.inhrelid = r.oid))::text
      FROM relation r WHERE r.relkind IN ('r', 'p', 'v', 'm', 'f', 'c', 'S')
    UNION ALL
    SELECT 'column', format('%s.%I', r.name, a.attname), ROW(format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity, a.attgenerated,
           pg_get_expr(d.adbin, d.adrelid), a.attcollation::regcollation::text, a.attstorage, a.attcompression,
           (SELECT array_agg(o) FROM unnest(a.attoptions) o WHERE o NOT LIKE 'pg\_attver=%'),
           (SELECT array_agg(a::text ORDER BY a::text) FROM unnest(a.attacl) a), col_description(r.oid, a.attnum))::text
      FROM relation r JOIN pg_attribute a ON a.attrelid = r.oid LEFT JOIN pg_attrdef d ON d.adrelid = r.oid AND d.adnum = a.attnum
     WHERE r.relkind IN ('r', 'p', 'v', 'm', 'f', 'c') AND a.attnum > 0 AND NOT a.attisdropped
    UNION ALL
    SELECT 'constraint', format('%s.%I', r.name, c.conname), ROW(pg_get_constraintdef(c.oid), c.convalidated, obj_description(c.oid, 'pg_constraint'))::text
      FROM relation r JOIN pg_constraint c ON c.conrelid = r.oid WHERE c.contype <> 'f' OR c.conparentid = 0
    UNION ALL
    SELECT 'index', r.name, ROW(pg_get_indexdef(r.oid), i.indisvalid, false, i.indisreplident, r.reloptions, obj_description(r.oid, 'pg_class'))::text
      FROM relation r JOIN pg_index i ON i.indexrelid = r.oid
    UNION ALL
    SELECT 'sequence', r.name, ROW(s.seqtypid::regtype::text, s.seqstart, s.seqincrement, s.seqmin, s.seqmax, s.seqcache, s.seqcycle)::text
      FROM relation r JOIN pg_sequence s ON s.seqrelid = r.oid
    UNION ALL
    SELECT 'trigger', format('%s.%I', r.name, t.tgname), ROW(pg_get_triggerdef(t.oid), t.tgenabled, obj_description(t.oid, 'pg_trigger'))::text
      FROM relation r JOIN pg_trigger t ON t.tgrelid = r.oid AND NOT t.tgisinternal
    UNION ALL
    SELECT 'rule', format('%s.%I', r.name, w.rulename), ROW(pg_get_ruledef(w.oid), w.ev_enabled)::text
      FROM relation r JOIN pg_rewrite w ON w.ev_class = r.oid AND w.rulename <> '_RETURN'
    UNION ALL
    SELECT 'policy', format('%s.%I', r.name, p.polname), ROW(p.polcmd, p.polpermissive, pg_get_expr(p.polqual, p.polrelid), pg_get_expr(p.polwithcheck, p.polrelid),
           (SELECT array_agg(CASE o WHEN 0 THEN 'public' ELSE pg_get_userbyid(o) END ORDER BY pg_get_userbyid(o)) FROM unnest(p.polroles) o))::text
      FROM relation r JOIN pg_policy p ON p.polrelid = r.oid
    UNION ALL
    SELECT 'statistics', format('%I.%I', h.nspname, s.stxname), ROW(pg_get_statisticsobjdef(s.oid), pg_get_userbyid(s.stxowner))::text
      FROM pg_statistic_ext s JOIN home h ON h.oid = s.stxnamespace
    UNION ALL
    SELECT 'function', p.oid::regprocedure::text, ROW(CASE WHEN p.prokind <> 'a' THEN pg_get_functiondef(p.oid) END, pg_get_userbyid(p.proowner),
           nullif((SELECT array_agg(a::text ORDER BY a::text) FROM unnest(p.proacl) a),
               (SELECT array_agg(a::text ORDER BY a::text) FROM unnest(acldefault('f', p.proowner)) a)), obj_description(p.oid, 'pg_proc'))::text
      FROM pg_proc p JOIN home h ON h.oid = p.pronamespace
     WHERE NOT EXISTS (SELECT FROM member m WHERE m.classid = 'pg_proc'::regclass AND m.objid = p.oid)
    UNION ALL
    SELECT 'type', t.oid::regtype::text, ROW(t.typtype, t.typnotnull, pg_get_expr(t.typdefaultbin, 0), format_type(t.typbasetype, t.typtypmod), pg_get_userbyid(t.typowner),
           nullif((SELECT array_agg(a::text ORDER BY a::text) FROM unnest(t.typacl) a),
               (SELECT array_agg(a::text ORDER BY a::text) FROM unnest(acldefault('T', t.typowner)) a)),
           (SELECT array_agg(e.enumlabel ORDER BY e.enumsortorder) FROM pg_enum e WHERE e.enumtypid = t.oid),
           (SELECT array_agg(ROW(c.conname, pg_get_constraintdef(c.oid))::text ORDER BY c.conname) FROM pg_constraint c WHERE c.contypid = t.oid AND c.contype <> 'n'),
           obj_description(t.oid, 'pg_type'))::text
      FROM pg_type t JOIN home h ON h.oid = t.typnamespace
     WHERE t.typtype IN ('e', 'd', 'r') AND NOT EXISTS (SELECT FROM member m WHERE m.classid = 'pg_type'::regclass AND m.objid = t.oid)
    UNION ALL
    SELECT 'extension', e.extname::text, ROW(e.extversion, e.extnamespace::regnamespace::text)::text FROM pg_extension e
    UNION ALL
    SELECT 'event trigger', e.evtname::text, ROW(e.evtevent, e.evtenabled, e.evttags, e.evtfoid::regproc::text, pg_get_userbyid(e.evtowner))::text
      FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid
     WHERE p.pronamespace <> 'quorate_fence'::regnamespace AND e.evtname <> '~quorate_number_types'
    UNION ALL
    SELECT 'default privileges', format('%s %s %s', pg_get_userbyid(d.defaclrole), d.defaclobjtype, coalesce(h.nspname::text, '')),
           (SELECT array_agg(a::text ORDER BY a::text) FROM unnest(d.defaclacl) a)::text
      FROM pg_default_acl d LEFT JOIN home h ON h.oid = d.defaclnamespace)
SELECT ARRAY[d.kind, d.name], hashtextextended(CASE WHEN NOT $2::boolean THEN t.of ELSE translate(
           CASE WHEN t.of NOT LIKE '%::%' AND t.of NOT LIKE '% AS %' THEN t.of ELSE regexp_replace(t.of,
               $re$::(?:""[^"]+""|[\w.])+(?: varying| precision)?(?:\([0-9,]+\))?(?: with(?:out)? time zone)?(?:\[\])*| AS (?:""[^"]+""|\w+)$re$, '', 'g') END,
           E'() \n', '') END COLLATE "C", 0)::text,
       CASE WHEN d.kind <> 'constraint' OR d.of NOT LIKE '("NOT NULL %' THEN hashtextextended(
           regexp_replace(CASE WHEN d.kind = 'relation' AND d.of ~ '^\([vm],' THEN regexp_replace(t.of, $re$(\w+|""[^"]+"")\.(?=[\w"])|(?<=\() (?=VALUES)$re$, '', 'g') ELSE t.of END,
               $re$(=a\*?r\*?w\*?d\*?D\*?x\*?t\*?)m\*?/$re$, '\1/', 'g') COLLATE "C", 0)::text ELSE '' END
  FROM definition d, LATERAL (SELECT CASE WHEN d.of NOT LIKE '%ROW(%NULL::%' THEN d.of ELSE
           regexp_replace(d.of, $re$(ROW\(|, )NULL::[^,()]+(?:\([0-9,]+\)[^,()]*)?(?=[,)])$re$, '\1NULL', 'g') END AS of) n,
       LATERAL (SELECT CASE WHEN n.of NOT LIKE '%ARRAY[%::character varying%' THEN n.of ELSE
           regexp_replace(regexp_replace(n.of, $re$\(('(?:[^']|'')*'::character varying)\)::text$re$, '\1', 'g'),
               $re$\((ARRAY\[(?:'(?:[^']|'')*'::character varying(?:, )?)+\])\)::text\[\]$re$, '\1', 'g') END AS of) t
 WHERE $1::text[] IS NULL OR d.name = ANY ($1)
 ORDER BY d.kind, d.name COLLATE "C"
