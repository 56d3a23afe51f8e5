-- The objects of a database, each with a digest of its definition, owner and grants. Promise 2 lists
-- what is left out. Objects of extensions go by the extension's version, our own not at all.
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
-- Options are sorted then, too. What a restore keeps as it is goes through md5, so that nothing of it is left out.
WITH home AS (
    SELECT n.oid, n.nspname FROM pg_namespace n
     WHERE n.nspname NOT LIKE 'pg\_%' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence')),
member AS (SELECT d.classid, d.objid FROM pg_depend d WHERE d.deptype = 'e'),
relation AS (
    SELECT c.*, format('%I.%I', h.nspname, c.relname) AS name FROM pg_class c JOIN home h ON h.oid = c.relnamespace
     WHERE c.relpersistence <> 't' AND NOT (c.relkind = 'i' AND c.relname ~ '^quorate_ahead_[0-9a-f]{32}$')
       AND NOT EXISTS (SELECT FROM member m WHERE m.classid = 'pg_class'::regclass AND m.objid = c.oid)),
-- The objects that PostgreSQL has no function to print.
unprinted(kind, class, oid, name, owner, acl, acl_kind, of) AS (
    SELECT 'foreign-data wrapper', w.tableoid, w.oid, w.fdwname::text, w.fdwowner, w.fdwacl, 'F'::"char",
           ROW(w.fdwhandler::regproc, w.fdwvalidator::regproc, ARRAY(SELECT o FROM unnest(w.fdwoptions) o ORDER BY o COLLATE "C"))::text
      FROM pg_foreign_data_wrapper w
    UNION ALL
    SELECT 'server', s.tableoid, s.oid, s.srvname::text, s.srvowner, s.srvacl, 'S',
           ROW(w.fdwname, nullif(s.srvtype, ''), nullif(s.srvversion, ''), ARRAY(SELECT o FROM unnest(s.srvoptions) o ORDER BY o COLLATE "C"))::text
      FROM pg_foreign_server s JOIN pg_foreign_data_wrapper w ON w.oid = s.srvfdw
    UNION ALL
    SELECT 'user mapping', s.tableoid, s.oid, format('%s %s', CASE u.umuser WHEN 0 THEN 'public' ELSE pg_get_userbyid(u.umuser) END, s.srvname), NULL, NULL, NULL,
           ARRAY(SELECT o FROM unnest(u.umoptions) o ORDER BY o COLLATE "C")::text
      FROM pg_user_mapping u JOIN pg_foreign_server s ON s.oid = u.umserver
    UNION ALL
    SELECT 'foreign table', 'pg_class'::regclass, r.oid, r.name, NULL, NULL, NULL, ROW(s.srvname, ARRAY(SELECT o FROM unnest(f.ftoptions) o ORDER BY o COLLATE "C"),
           ARRAY(SELECT x FROM pg_attribute a, unnest(a.attfdwoptions) o, format('%I %s', a.attname, o) x WHERE a.attrelid = r.oid AND NOT a.attisdropped ORDER BY x COLLATE "C"))::text
      FROM relation r JOIN pg_foreign_table f ON f.ftrelid = r.oid JOIN pg_foreign_server s ON s.oid = f.ftserver
    UNION ALL
    SELECT 'publication', p.tableoid, p.oid, p.pubname::text, p.pubowner, NULL, NULL, ROW(p.puballtables, p.pubinsert, p.pubupdate, p.pubdelete, p.pubtruncate, p.pubviaroot,
           ARRAY(SELECT h.nspname FROM pg_publication_namespace n JOIN home h ON h.oid = n.pnnspid WHERE n.pnpubid = p.oid ORDER BY 1))::text
      FROM pg_publication p WHERE p.pubname <> 'quorate'
    UNION ALL
    -- The column with the locale of ICU has another name from 17 on.
    SELECT 'collation', c.tableoid, c.oid, format('%I.%I', h.nspname, c.collname), c.collowner, NULL, NULL,
           ROW(c.collprovider, c.collisdeterministic, c.collcollate, c.collctype, coalesce(to_jsonb(c)->>'colliculocale', to_jsonb(c)->>'colllocale'))::text
      FROM pg_collation c JOIN home h ON h.oid = c.collnamespace
    UNION ALL
    SELECT 'conversion', c.tableoid, c.oid, format('%I.%I', h.nspname, c.conname), c.conowner, NULL, NULL, ROW(c.conforencoding, c.contoencoding, c.conproc::regprocedure, c.condefault)::text
      FROM pg_conversion c JOIN home h ON h.oid = c.connamespace
    UNION ALL
    -- An operator that was only named as the commutator or negator of another is in no dump.
    SELECT 'operator', o.tableoid, o.oid, o.oid::regoperator::text, o.oprowner, NULL, NULL, ROW(o.oprcode::regprocedure, o.oprrest::regprocedure, o.oprjoin::regprocedure)::text
      FROM pg_operator o JOIN home h ON h.oid = o.oprnamespace WHERE o.oprcode <> 0
    UNION ALL
    SELECT 'operator class', c.tableoid, c.oid, format('%I.%I %s', h.nspname, c.opcname, m.amname), c.opcowner, NULL, NULL, ROW(c.opcintype::regtype, c.opcdefault)::text
      FROM pg_opclass c JOIN home h ON h.oid = c.opcnamespace JOIN pg_am m ON m.oid = c.opcmethod
    UNION ALL
    SELECT 'operator family', f.tableoid, f.oid, format('%I.%I %s', h.nspname, f.opfname, m.amname), f.opfowner, NULL, NULL,
           ARRAY(SELECT x FROM (SELECT format('%s %s', o.amopstrategy, o.amopopr::regoperator) FROM pg_amop o WHERE o.amopfamily = f.oid
                                UNION ALL SELECT format('%s %s', p.amprocnum, p.amproc::regprocedure) FROM pg_amproc p WHERE p.amprocfamily = f.oid) part (x) ORDER BY x COLLATE "C")::text
      FROM pg_opfamily f JOIN home h ON h.oid = f.opfnamespace JOIN pg_am m ON m.oid = f.opfmethod
    UNION ALL
    SELECT 'cast', c.tableoid, c.oid, format('%s to %s', c.castsource::regtype, c.casttarget::regtype), NULL, NULL, NULL, ROW(c.castfunc::regprocedure, c.castcontext, c.castmethod)::text
      FROM pg_cast c
     WHERE c.oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = c.tableoid AND d.objid = c.oid AND d.deptype = 'i') -- that of a range to its multirange
       AND NOT EXISTS (SELECT FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace WHERE t.oid IN (c.castsource, c.casttarget) AND n.nspname LIKE 'pg\_temp\_%')
       AND NOT EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid = c.castfunc AND n.nspname LIKE 'pg\_temp\_%')
    UNION ALL
    SELECT 'aggregate', p.tableoid, p.oid, p.oid::regprocedure::text, NULL, NULL, NULL,
           ROW(a.aggkind, a.aggtransfn::regprocedure, a.aggfinalfn::regprocedure, a.aggcombinefn::regprocedure, a.aggtranstype::regtype, a.agginitval)::text
      FROM pg_aggregate a JOIN pg_proc p ON p.oid = a.aggfnoid JOIN home h ON h.oid = p.pronamespace
    UNION ALL
    SELECT 'text search dictionary', d.tableoid, d.oid, d.oid::regdictionary::text, d.dictowner, NULL, NULL, ROW(t.tmplname, d.dictinitoption)::text
      FROM pg_ts_dict d JOIN home h ON h.oid = d.dictnamespace JOIN pg_ts_template t ON t.oid = d.dicttemplate
    UNION ALL
    SELECT 'text search configuration', c.tableoid, c.oid, c.oid::regconfig::text, c.cfgowner, NULL, NULL,
           ARRAY(SELECT ROW(m.maptokentype, m.mapdict::regdictionary) FROM pg_ts_config_map m WHERE m.mapcfg = c.oid ORDER BY m.maptokentype, m.mapseqno)::text
      FROM pg_ts_config c JOIN home h ON h.oid = c.cfgnamespace
    UNION ALL
    SELECT 'composite type', t.tableoid, t.oid, r.name, t.typowner, t.typacl, 'T', ''
      FROM relation r JOIN pg_type t ON t.oid = r.reltype WHERE r.relkind = 'c'),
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
           || md5(p.prosrc)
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
      FROM pg_default_acl d LEFT JOIN home h ON h.oid = d.defaclnamespace
    UNION ALL
    SELECT u.kind, u.name, md5(ROW(u.of, pg_get_userbyid(u.owner), ARRAY(SELECT a::text FROM unnest(coalesce(u.acl, acldefault(u.acl_kind, u.owner))) a ORDER BY a::text COLLATE "C"))::text)
      FROM unprinted u WHERE NOT EXISTS (SELECT FROM member m WHERE m.classid = u.class AND m.objid = u.oid)
    UNION ALL
    SELECT 'published table', format('%s %s', r.name, p.pubname), ROW(pg_get_expr(t.prqual, t.prrelid),
           ARRAY(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = r.oid AND a.attnum = ANY (t.prattrs) ORDER BY 1))::text
      FROM relation r JOIN pg_publication_rel t ON t.prrelid = r.oid JOIN pg_publication p ON p.oid = t.prpubid WHERE p.pubname <> 'quorate'
    UNION ALL
    SELECT 'column of sequence', r.name, md5(format('%s.%I', d.refobjid::regclass, a.attname))
      FROM relation r JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = r.oid AND d.refclassid = 'pg_class'::regclass AND d.deptype = 'a'
      JOIN pg_attribute a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid WHERE r.relkind = 'S'
    UNION ALL
    -- Only a cast may tell in the text of a view which of two functions with one name it calls.
    SELECT 'functions of view', r.name, md5(string_agg(DISTINCT d.refobjid::regprocedure::text COLLATE "C", ' ' ORDER BY d.refobjid::regprocedure::text COLLATE "C"))
      FROM relation r JOIN pg_rewrite w ON w.ev_class = r.oid AND w.rulename = '_RETURN'
      JOIN pg_depend d ON d.classid = w.tableoid AND d.objid = w.oid AND d.refclassid = 'pg_proc'::regclass AND d.refobjid >= 16384 GROUP BY r.name)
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
