-- The value of a new column in older rows is an array of one element in pg_attribute.
CREATE TEMP TABLE older (i integer);
INSERT INTO pg_temp.older VALUES (0);
ALTER TABLE pg_temp.older ADD added integer DEFAULT 1;
SELECT pg_temp.expect(attmissingval::text = '{1}', 'attmissingval does not hold the default of a new column')
  FROM pg_attribute WHERE attrelid = 'pg_temp.older'::regclass AND attname = 'added';
UPDATE pg_attribute SET attmissingval = array_in(textout('{2}'), atttypid, atttypmod) WHERE attrelid = 'pg_temp.older'::regclass AND atthasmissing;
SELECT pg_temp.expect(added = 2, 'older rows do not show the value that is written to attmissingval') FROM pg_temp.older;
