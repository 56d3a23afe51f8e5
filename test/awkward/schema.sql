-- Functions of indexes that use names without a schema, beside a serial key.
CREATE EXTENSION cube;
CREATE EXTENSION earthdistance;
CREATE EXTENSION unaccent;
CREATE FUNCTION folded(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN lower(unaccent($1)); END';
CREATE TABLE shops (id serial PRIMARY KEY, name text, lat float8, lon float8);
CREATE INDEX ON shops USING gist (ll_to_earth(lat, lon));
CREATE INDEX ON shops (folded(name));
INSERT INTO shops (name, lat, lon) VALUES ('Café', 60, 10), ('Señor', -30, 20);
CREATE MATERIALIZED VIEW northern AS SELECT id, name FROM shops WHERE lat > 0;

-- An owner who is no superuser, with odd names, statistics on an expression and a generated column.
CREATE ROLE "Tenant A";
CREATE SCHEMA "Tenant A" AUTHORIZATION "Tenant A";
SET LOCAL ROLE "Tenant A";
CREATE FUNCTION "Tenant A".rounded(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 / 10 * 10';
CREATE TABLE "Tenant A"."it's; odd" (
    "Id"     bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    "Amount" int,
    "Tens"   int GENERATED ALWAYS AS ("Tenant A".rounded("Amount")) STORED
);
CREATE STATISTICS "Tenant A".rounded_amounts ON ("Tenant A".rounded("Amount")), "Id" FROM "Tenant A"."it's; odd";
INSERT INTO "Tenant A"."it's; odd" ("Amount") VALUES (15), (27);
RESET ROLE;

-- Partitions that draw from the sequence of their parent, one of them dropped for its age.
CREATE TABLE events (id bigserial, day date, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
CREATE TABLE events_2029 PARTITION OF events FOR VALUES FROM ('2029-01-01') TO ('2030-01-01');
CREATE TABLE events_2030 PARTITION OF events FOR VALUES FROM ('2030-01-01') TO ('2031-01-01');
INSERT INTO events (day) VALUES ('2029-02-01'), ('2030-02-01');
DROP TABLE events_2029;
