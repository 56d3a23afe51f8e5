-- Functions of indexes that use names without a schema, beside a serial key.
CREATE EXTENSION cube;
CREATE EXTENSION earthdistance;
CREATE EXTENSION unaccent;
-- From version 17 on, PostgreSQL itself builds no index with such a function, unless it has a path.
DO $$ BEGIN
    EXECUTE format('CREATE FUNCTION folded(text) RETURNS text LANGUAGE plpgsql IMMUTABLE %s AS %L',
        CASE WHEN current_setting('server_version_num')::int >= 170000 THEN 'SET search_path FROM CURRENT' END, 'BEGIN RETURN lower(unaccent($1)); END');
END $$;
CREATE TABLE shops (id serial PRIMARY KEY, name text, lat float8, lon float8);
CREATE INDEX ON shops USING gist (ll_to_earth(lat, lon));
CREATE INDEX ON shops (folded(name));
INSERT INTO shops (name, lat, lon) VALUES ('Café', 60, 10), ('Señor', -30, 20);
CREATE MATERIALIZED VIEW northern AS SELECT id, name, lat, lon FROM shops WHERE lat > 0;
CREATE UNIQUE INDEX ON northern (id);
CREATE INDEX ON northern (folded(name));

-- An owner who is no superuser, with odd names. Its probe is in each place from which the server calls functions.
-- The probe lets a test's own superuser read these tables, unless that has taken on the tenant's role.
CREATE ROLE "Tenant A";
CREATE SCHEMA "Tenant A" AUTHORIZATION "Tenant A";
SET LOCAL ROLE "Tenant A";
CREATE FUNCTION "Tenant A".probe(place text) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user)
       AND (current_setting('application_name') LIKE 'quorate%' OR current_setting('role') <> 'none') THEN
        RAISE LOG 'a superuser runs the tenant''s code, by its %, in %: %', place, current_setting('application_name'), left(current_query(), 300);
        RAISE 'a superuser runs the tenant''s code, by its %', place;
    END IF;
    RETURN 0;
END $$;
CREATE DOMAIN "Tenant A".amount AS int CHECK (VALUE >= "Tenant A".probe('domain'));
CREATE TABLE "Tenant A"."it's; odd" (
    "Id"     bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    "Amount" int CHECK ("Amount" > "Tenant A".probe('constraint')),
    "Tens"   int GENERATED ALWAYS AS ("Amount" / 10 + "Tenant A".probe('generated column')) STORED,
    "Limits" "Tenant A".amount[] DEFAULT '{1}'
);
CREATE STATISTICS "Tenant A".amounts ON ("Amount" + "Tenant A".probe('statistics')), "Id" FROM "Tenant A"."it's; odd";
CREATE INDEX ON "Tenant A"."it's; odd" (("Amount" + "Tenant A".probe('index')));
INSERT INTO "Tenant A"."it's; odd" ("Amount") VALUES (15), (27);
CREATE MATERIALIZED VIEW "Tenant A".totals AS SELECT "Tens", count(*) FROM "Tenant A"."it's; odd" GROUP BY 1;
CREATE UNIQUE INDEX ON "Tenant A".totals ("Tens");
CREATE INDEX ON "Tenant A".totals ((count + "Tenant A".probe('index of a view')));
-- These functions are not IMMUTABLE, so the indexes need them inlined. The table has no key.
CREATE FUNCTION "Tenant A".parsed(t text) RETURNS text LANGUAGE sql RETURN lower(t);
CREATE FUNCTION "Tenant A".quoted(t text) RETURNS text LANGUAGE sql AS $$ SELECT upper(t) || "Tenant A".probe('inlined function')::text $$;
CREATE TABLE "Tenant A".words (word text);
CREATE INDEX ON "Tenant A".words ("Tenant A".parsed(word), "Tenant A".quoted(word));
INSERT INTO "Tenant A".words VALUES ('First');
CREATE UNLOGGED TABLE "Tenant A".cache (n int);
CREATE INDEX ON "Tenant A".cache ((n + "Tenant A".probe('index of an unlogged table')));
-- Not even its owner may read this table.
CREATE TABLE "Tenant A".private (id serial PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
CREATE INDEX ON "Tenant A".private ((n + "Tenant A".probe('index under row security')));
ALTER TABLE "Tenant A".private ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY deposit ON "Tenant A".private FOR INSERT WITH CHECK (true);
INSERT INTO "Tenant A".private (n) VALUES (21);
RESET ROLE;

-- Partitions that draw from the sequence of their parent. One is in a tablespace, and one was dropped for its age.
CREATE TABLE events (id bigserial, day date, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
CREATE TABLE events_2028 PARTITION OF events FOR VALUES FROM ('2028-01-01') TO ('2029-01-01');
CREATE TABLE events_2029 PARTITION OF events FOR VALUES FROM ('2029-01-01') TO ('2030-01-01') TABLESPACE cold;
CREATE TABLE events_2030 PARTITION OF events FOR VALUES FROM ('2030-01-01') TO ('2031-01-01');
INSERT INTO events (day) VALUES ('2028-02-01'), ('2029-02-01'), ('2030-02-01');
DROP TABLE events_2028;

-- A table that was added to an extension, as each queue of pgmq is.
CREATE TABLE queue (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, body text);
ALTER EXTENSION unaccent ADD TABLE queue;
INSERT INTO queue (body) VALUES ('first');

SELECT lo_from_bytea(4711, 'a large object');
CREATE SCHEMA small;
