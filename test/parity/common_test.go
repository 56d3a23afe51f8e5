package parity

// commonObjects are those of the layouts migration and shared.
const commonObjects = `CREATE TYPE mood AS ENUM ('sad', 'fine'); CREATE TYPE spot AS (x int, y int); CREATE DOMAIN amount AS int; CREATE SEQUENCE numbers;
	CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE RETURN 2 * n;
	CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
	CREATE TABLE account (id int PRIMARY KEY, v amount, m mood DEFAULT 'fine', at spot, note text);
	CREATE TABLE entry (id bigint DEFAULT nextval('numbers'), account int{| REFERENCES account}, v int); CREATE INDEX by_account ON entry (account);
	CREATE TABLE sale (day int, v int) PARTITION BY LIST (day); CREATE TABLE sale_a PARTITION OF sale FOR VALUES IN (1); CREATE TABLE sale_b (LIKE sale);
	CREATE VIEW rich AS SELECT id FROM account WHERE id > 2; CREATE MATERIALIZED VIEW total AS SELECT 1 AS id, count(*) FROM entry; CREATE UNIQUE INDEX ON total (id);
	INSERT INTO account SELECT g, g FROM generate_series(1, 6) g`

// rowStatements are those of an application. Their results do not depend on the order in which rows are stored.
var rowStatements = lines(`
	INSERT INTO account (id, v) VALUES ({7|8|9}, 1) ON CONFLICT (id) DO {NOTHING|UPDATE SET v = 2}
	UPDATE account SET {v = v + 1|m = 'fine'|at = NULL|note = 'seen'} WHERE id = {1|2|3|4|5|6}
	UPDATE account SET v = twice(id) WHERE id = {1|2|3|4|5|6} RETURNING v
	DELETE FROM account WHERE id = {7|8|9}
	SELECT v, m FROM account WHERE id = {1|2|3|4|5|6}{|| FOR UPDATE| FOR SHARE| FOR UPDATE SKIP LOCKED| FOR UPDATE NOWAIT}
	INSERT INTO entry (account, v) VALUES ({1|2|3|4|5|6}, 1) RETURNING id
	INSERT INTO entry (account, v) VALUES ({1|2|3|4|5|6}, 2)
	{UPDATE entry SET v = 3|DELETE FROM entry} WHERE id = {1|2|3|4}
	INSERT INTO {sale|sale_a} (day, v) VALUES (1, 1)` + lockingSale + `
	INSERT INTO sale_b (day, v) VALUES (2, 1)` + lockingSale + `
	SELECT count(*) FROM {account|entry|sale|rich|total}
	SELECT nextval('numbers')`)

// schemaChanges need no model of what exists: a statement that fails must fail alike on both servers.
var schemaChanges = lines(`
	ALTER SCHEMA common OWNER TO {team|CURRENT_USER}
	{ALTER SCHEMA common OWNER TO CURRENT_USER|COMMENT ON SCHEMA common IS 'rename to'|{GRANT USAGE ON SCHEMA common TO|REVOKE USAGE ON SCHEMA common FROM} reader}
	ALTER SCHEMA attic RENAME TO moved; ALTER SCHEMA moved RENAME TO attic
	{/* rename a label of this schema */ |}ALTER TYPE mood ADD VALUE IF NOT EXISTS '{glad|calm|set schema}'
	ALTER {TYPE mood|TYPE spot|DOMAIN amount|FUNCTION twice|SEQUENCE numbers|VIEW rich|TABLE {account|entry|sale}} OWNER TO {team|CURRENT_USER}
	ALTER DOMAIN amount {SET DEFAULT 1|DROP DEFAULT|ADD CHECK (VALUE > 0){| NOT VALID}}
	COMMENT ON {TYPE mood|TABLE account|COLUMN entry.v|FUNCTION twice|INDEX by_account|SEQUENCE numbers} IS 'noted'
	{GRANT {SELECT|UPDATE (v)|ALL} ON {account|entry|sale} TO|REVOKE ALL ON {account|entry|sale} FROM|GRANT SELECT ON ALL TABLES IN SCHEMA common TO} reader
	ALTER DEFAULT PRIVILEGES IN SCHEMA common {GRANT SELECT ON TABLES TO|REVOKE SELECT ON TABLES FROM} reader
	{CREATE OR REPLACE FUNCTION twice(n int) RETURNS int IMMUTABLE RETURN n + n|ALTER FUNCTION twice COST 5|ALTER FUNCTION pass RENAME TO passed; ALTER FUNCTION passed RENAME TO pass}
	ALTER SEQUENCE numbers {INCREMENT 2|OWNED BY entry.id|OWNED BY NONE}
	ALTER TABLE {account|entry|sale} {ADD IF NOT EXISTS extra {int|int DEFAULT 1|float8 DEFAULT random()|mood}|DROP IF EXISTS extra}
	ALTER TABLE {account|entry|sale_a} {SET (fillfactor = 70)|SET (autovacuum_enabled = off)|ALTER v SET STATISTICS 50|ALTER v SET (n_distinct = 5)|SET WITHOUT CLUSTER}
	ALTER TABLE {account|entry|sale_b} {ALTER v SET DEFAULT 1|ALTER v TYPE bigint|ADD CHECK (v > 0)|ENABLE ROW LEVEL SECURITY|REPLICA IDENTITY FULL}
	ALTER TABLE entry {ADD CONSTRAINT positive CHECK (v > 0) NOT VALID|VALIDATE CONSTRAINT positive|ADD FOREIGN KEY (account) REFERENCES account NOT VALID|ADD PRIMARY KEY (id)}
	{ALTER TABLE sale_b RENAME TO moved; ALTER TABLE moved RENAME TO sale_b|ALTER INDEX by_account RENAME TO moved; ALTER INDEX moved RENAME TO by_account}
	{ALTER TABLE sale ATTACH PARTITION sale_b FOR VALUES IN (2)|ALTER TABLE sale DETACH PARTITION sale_b|!ALTER TABLE sale DETACH PARTITION sale_b CONCURRENTLY}
	{CREATE INDEX|!CREATE INDEX CONCURRENTLY} {|IF NOT EXISTS by_v }ON {account|entry|sale_a} (v)
	{CREATE INDEX ON {|ONLY }sale (v)|DROP INDEX IF EXISTS by_v|!DROP INDEX CONCURRENTLY IF EXISTS by_v|REINDEX INDEX by_account|!REINDEX INDEX CONCURRENTLY by_account}
	{CREATE OR REPLACE TRIGGER passes BEFORE INSERT ON {account|entry|sale} FOR EACH ROW EXECUTE FUNCTION pass()|ALTER TABLE {account|entry} {DISABLE|ENABLE} TRIGGER USER}
	CREATE TABLE IF NOT EXISTS {copy_a|copy_b} {(LIKE {account|entry} INCLUDING ALL)|AS TABLE account|(id int REFERENCES account)|(m mood, at spot)|() INHERITS (entry)}
	{DROP TABLE IF EXISTS {copy_a|copy_b}|CREATE STATISTICS IF NOT EXISTS pairs ON id, v FROM entry}
	{CREATE OR REPLACE VIEW rich AS SELECT id FROM account WHERE id > 3|REFRESH MATERIALIZED VIEW {|CONCURRENTLY }total}
	{TRUNCATE {entry|sale|sale_a}|ANALYZE {account|entry|sale}|LOCK entry IN SHARE MODE}`)

// renamings change the text of values in the common tables.
var renamings = lines(`
	ALTER SCHEMA common RENAME TO moved; ALTER SCHEMA moved RENAME TO common
	ALTER TYPE {mood RENAME VALUE 'sad' TO 'blue'|spot RENAME TO place}
	ALTER TYPE spot {ADD ATTRIBUTE z int|RENAME ATTRIBUTE x TO w|DROP ATTRIBUTE y}
	ALTER DOMAIN amount SET SCHEMA home0`)
