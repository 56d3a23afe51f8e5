-- The tables whose rows are compared, with their keys. $1 is a shard, or empty for all. Unless $3 is empty, only the table $2.$3 is listed.
--
-- A partition is a table of its own. The exception is a table that divides its rows by OIDs, as the hash of an enum does: one row lies
-- in different partitions in two regions, so that only the whole table is equal.
WITH RECURSIVE by_oid (relation) AS (SELECT h.partrelid FROM pg_partitioned_table h WHERE /* partitionkey.ByOID */),
below (relation) AS (
    SELECT i.inhrelid FROM by_oid o JOIN pg_inherits i ON i.inhparent = o.relation
    UNION SELECT i.inhrelid FROM below b JOIN pg_inherits i ON i.inhparent = b.relation)
SELECT c.oid, n.nspname::text, c.relname::text, c.relkind = 'r', c.relkind <> 'm', coalesce(key.names, '{}'), coalesce(key.types, '{}'),
       CASE WHEN NOT key.plain THEN key.orders END
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  LEFT JOIN LATERAL (
    SELECT array_agg(a.attname::text ORDER BY k) AS names, array_agg(format_type(a.atttypid, -1) ORDER BY k) AS types, bool_and(own.plain) AS plain,
           json_agg(json_build_object('operators', op.names, 'input', format_type(own.input, -1),
                                      'collation', nullif(i.indcollation[k], 0)::regcollation::text) ORDER BY k) AS orders
      FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) k
      JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[k] JOIN pg_type y ON y.oid = a.atttypid
      JOIN pg_opclass o ON o.oid = i.indclass[k] JOIN pg_type input ON input.oid = o.opcintype,
      LATERAL (SELECT array_agg(format('%s.%s', p.oprnamespace::regnamespace, p.oprname) ORDER BY m.amopstrategy) AS names
                 FROM pg_amop m JOIN pg_operator p ON p.oid = m.amopopr
                WHERE m.amopfamily = o.opcfamily AND m.amoplefttype = o.opcintype AND m.amoprighttype = o.opcintype) op,
      LATERAL (SELECT CASE WHEN input.typtype <> 'p' THEN input.oid ELSE (
                          WITH RECURSIVE base (type, next) AS (
                              SELECT y.oid, y.typbasetype UNION ALL SELECT t.oid, t.typbasetype FROM base b JOIN pg_type t ON t.oid = b.next)
                          SELECT b.type FROM base b WHERE b.next = 0) END AS input,
                      -- Whether a comparison that names no schema, type or collation is that of the index.
                      op.names = '{pg_catalog.<,pg_catalog.<=,pg_catalog.=,pg_catalog.>=,pg_catalog.>}'
                      AND NOT (y.typtype = 'd' AND o.opcintype = 'anyenum'::regtype)
                      AND y.typcollation IN (0, 'pg_catalog.default'::regcollation, i.indcollation[k]) AS plain) own
     WHERE i.indrelid = c.oid AND i.indisprimary AND i.indisvalid
    -- The index of a key WITHOUT OVERLAPS has no order.
    HAVING bool_and(o.opcmethod = (SELECT m.oid FROM pg_am m WHERE m.amname = 'btree') AND coalesce(cardinality(op.names), 0) = 5)) key ON true
 WHERE CASE WHEN c.relkind = 'p' THEN c.oid IN (SELECT relation FROM by_oid)
            ELSE c.relkind IN ('r', 'm') AND c.relpersistence = 'p' AND c.relispopulated END
   AND c.oid NOT IN (SELECT relation FROM below)
   AND n.nspname NOT LIKE 'pg\_%' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence')
   AND ($1 = '' OR quorate.log_of(quorate.shard_of(c.oid::regclass)) = $1)
   AND ($3::name = '' OR n.nspname = $2::name AND c.relname = $3::name)
 ORDER BY 2, 3
