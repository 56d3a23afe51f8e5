package extensions

// recipe has the statements for an extension that its catalog rows do not suggest. In them $n stands for a number
// between 1 and 90 000, which is another one each time.
type recipe struct {
	once []string // before its types are used
	each []string // in each phase
	lost []string // change rows in a commit that no other region gets
}

const addSRID = "INSERT INTO spatial_ref_sys SELECT " + ownSRID + " + $n, 'own', $n, srtext, proj4text FROM spatial_ref_sys WHERE srid = 4269"

var recipes = map[string]recipe{
	"address_standardizer_data_us": {each: []string{
		"INSERT INTO us_lex (id, seq, word, stdword, token) VALUES (100000 + $n, 1, 'W$n', 'WORD', 1)",
		"INSERT INTO us_gaz (id, seq, word, stdword, token) VALUES (100000 + $n, 1, 'G$n', 'PLACE', 1)",
		"INSERT INTO us_rules (id, rule) VALUES (100000 + $n, '1 -1 5 -1 2 7')",
	}},
	"autoinc": {
		once: []string{"CREATE SEQUENCE tickets START 70", "CREATE TABLE counted (id int PRIMARY KEY)",
			"CREATE TRIGGER number BEFORE INSERT ON counted FOR EACH ROW EXECUTE FUNCTION autoinc(id, tickets)"},
		each: []string{"INSERT INTO counted VALUES (0), (0)"},
	},
	"btree_gist": {
		once: []string{"CREATE TABLE bookings (room int, during int4range, EXCLUDE USING gist (room WITH =, during WITH &&))"},
		each: []string{"INSERT INTO bookings VALUES ($n, '[1,5)'), ($n, '[5,9)')", "UPDATE bookings SET during = '[0,5)' WHERE during @> 2"},
	},
	"citext": {
		once: []string{"CREATE TABLE logins (name citext PRIMARY KEY) PARTITION BY HASH (name)",
			"CREATE TABLE logins_0 PARTITION OF logins FOR VALUES WITH (MODULUS 2, REMAINDER 0)", "CREATE TABLE logins_1 PARTITION OF logins FOR VALUES WITH (MODULUS 2, REMAINDER 1)"},
		each: []string{"INSERT INTO logins VALUES ('Ann$n'), ('Bob$n')", "UPDATE logins SET name = upper(name)"},
	},
	"dict_int": {
		once: []string{"ALTER TEXT SEARCH DICTIONARY intdict (maxlen = 3)", "CREATE TEXT SEARCH DICTIONARY short (TEMPLATE = intdict_template, maxlen = 2, rejectlong = true)",
			"CREATE TEXT SEARCH CONFIGURATION numbers (COPY = simple)", "ALTER TEXT SEARCH CONFIGURATION numbers ALTER MAPPING FOR uint WITH short",
			"CREATE TABLE figures (t text, v tsvector GENERATED ALWAYS AS (to_tsvector('numbers', t)) STORED)"},
		each: []string{"INSERT INTO figures VALUES ('7 $n')"},
	},
	"dict_xsyn": {once: []string{"CREATE TEXT SEARCH DICTIONARY synonyms (TEMPLATE = xsyn_template, rules = 'xsyn_sample', keeporig = false)"}},
	"earthdistance": {
		once: []string{"CREATE TABLE towns (latitude float8, longitude float8)"},
		each: []string{"INSERT INTO towns SELECT latitude(at), longitude(at) FROM ll_to_earth($n % 80, 9) at"},
	},
	"file_fdw": {once: []string{"CREATE SERVER files FOREIGN DATA WRAPPER file_fdw",
		"CREATE FOREIGN TABLE version_file (major text OPTIONS (force_not_null 'true')) SERVER files OPTIONS (filename 'PG_VERSION', format 'csv')"}},
	"fuzzystrmatch": {
		once: []string{"CREATE TABLE surnames (name text)", "CREATE INDEX ON surnames (soundex(name), metaphone(name, 4))"},
		each: []string{"INSERT INTO surnames VALUES ('Meyer $n')"},
	},
	"insert_username": {
		once: []string{"CREATE TABLE signed (id int, author text)", "CREATE TRIGGER sign BEFORE INSERT ON signed FOR EACH ROW EXECUTE FUNCTION insert_username(author)"},
		each: []string{"INSERT INTO signed VALUES ($n)"},
	},
	"lo": {
		once: []string{"CREATE TABLE pictures (id int PRIMARY KEY, content lo)", "CREATE TRIGGER manage BEFORE UPDATE OR DELETE ON pictures FOR EACH ROW EXECUTE FUNCTION lo_manage(content)"},
		each: []string{"INSERT INTO pictures VALUES ($n, lo_from_bytea(0, 'a')), (-$n, lo_from_bytea(0, 'b'))", "DELETE FROM pictures WHERE id < 0"},
	},
	"moddatetime": {
		once: []string{"CREATE TABLE stamped (id int, at timestamptz)", "CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION moddatetime(at)"},
		each: []string{"INSERT INTO stamped VALUES ($n)", "UPDATE stamped SET id = id + 1"},
	},
	"pgcrypto": {
		once: []string{"CREATE TABLE secrets (id int PRIMARY KEY, hash text DEFAULT crypt('a', gen_salt('bf', 4)))", "CREATE INDEX ON secrets (digest(hash, 'sha256'))"},
		each: []string{"INSERT INTO secrets VALUES ($n)", "ALTER TABLE secrets ADD salt_$n bytea DEFAULT gen_random_bytes(8)"},
	},
	"postgres_fdw": {once: []string{"CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '/nonexistent', fetch_size '7', extensions 'postgres_fdw')",
		"CREATE USER MAPPING FOR PUBLIC SERVER far OPTIONS (user 'reader')", "CREATE FOREIGN TABLE remote (id int OPTIONS (column_name 'key')) SERVER far"}},
	"refint": {
		once: []string{"CREATE TABLE parents (id int PRIMARY KEY)", "CREATE TABLE children (parent int)",
			"CREATE TRIGGER known AFTER INSERT ON children FOR EACH ROW EXECUTE FUNCTION check_primary_key('parent', 'parents', 'id')"},
		each: []string{"INSERT INTO parents VALUES ($n)", "INSERT INTO children VALUES ($n)"},
	},
	"tcn": {
		once: []string{"CREATE TABLE watched (id int PRIMARY KEY)", "CREATE TRIGGER tell AFTER INSERT ON watched FOR EACH ROW EXECUTE FUNCTION triggered_change_notification('news')"},
		each: []string{"INSERT INTO watched VALUES ($n)"},
	},
	"tsm_system_rows": {each: []string{"CREATE MATERIALIZED VIEW sampled_$n AS SELECT relname FROM pg_class TABLESAMPLE system_rows(5)"}},
	"unaccent": {
		once: []string{"CREATE TEXT SEARCH CONFIGURATION bare (COPY = french)", "ALTER TEXT SEARCH CONFIGURATION bare ALTER MAPPING FOR word WITH unaccent, french_stem",
			"CREATE TABLE phrases (t text)", "CREATE INDEX ON phrases USING gin (to_tsvector('bare', t))"},
		each: []string{"INSERT INTO phrases VALUES ('Hôtel $n')"},
	},
	"uuid-ossp": {
		once: []string{"CREATE TABLE tokens (id uuid PRIMARY KEY DEFAULT uuid_generate_v1mc())"},
		each: []string{"INSERT INTO tokens DEFAULT VALUES", "ALTER TABLE tokens ADD other_$n uuid DEFAULT uuid_generate_v4()"},
	},

	"postgis": {
		once: []string{"INSERT INTO spatial_ref_sys SELECT " + ownSRID + ", 'own', 0, srtext, proj4text FROM spatial_ref_sys WHERE srid = 4269",
			"UPDATE spatial_ref_sys SET auth_name = 'edited' WHERE srid = 2000", "DELETE FROM spatial_ref_sys WHERE srid = 2001",
			"CREATE TABLE surveys (id int PRIMARY KEY, at geography, projected geometry GENERATED ALWAYS AS (ST_Transform(at::geometry, 3857)) STORED)",
			"CREATE INDEX ON surveys USING gist (ST_Transform(at::geometry, 4326))", "CREATE VIEW extent AS SELECT ST_Extent(projected) FROM surveys"},
		each: []string{
			"INSERT INTO surveys VALUES (-$n, 'POINT(1 2)'), (-100000 - $n, NULL); " + addSRID + "; INSERT INTO surveys VALUES ($n, ST_SetSRID(ST_MakePoint(3, 4), " + ownSRID + " + $n))",
		},
		lost: []string{"DELETE FROM surveys WHERE id > 0", "DELETE FROM spatial_ref_sys WHERE srid > " + ownSRID + " AND auth_name = 'own'", addSRID},
	},
	"postgis_raster": {
		once: []string{"CREATE TABLE tiles (id serial PRIMARY KEY, tile raster)", "CREATE INDEX ON tiles USING gist (ST_ConvexHull(tile))",
			"INSERT INTO tiles (tile) SELECT ST_AddBand(ST_MakeEmptyRaster(2, 2, 0, 0, 1, -1, 0, 0, 4269), '8BUI'::text, 1, 0)", "SELECT AddRasterConstraints('work'::name, 'tiles'::name, 'tile'::name)"},
		each: []string{"INSERT INTO tiles (tile) SELECT ST_SetValue(tile, 1, 1, $n % 200) FROM tiles WHERE id = 1"},
	},
	"postgis_tiger_geocoder": {each: []string{
		"SELECT tiger.set_geocode_setting('zip_penalty', '$n') -- in geocode_settings",
		"INSERT INTO tiger.pagc_gaz (id, seq, word, stdword, token, is_custom) VALUES (100000 + $n, 1, 'G$n', 'PLACE', 1, true)",
		"INSERT INTO tiger.pagc_lex (id, seq, word, stdword, token, is_custom) VALUES (100000 + $n, 1, 'W$n', 'WORD', 1, true)",
		"INSERT INTO tiger.pagc_rules (id, rule, is_custom) VALUES (100000 + $n, '1 -1 5 -1 2 7', true)",
	}},
	"postgis_topology": {each: []string{
		"SELECT topology.CreateTopology('network_$n', 4269, 0.001)", "CREATE TABLE roads_$n (id int PRIMARY KEY)",
		"SELECT topology.AddTopoGeometryColumn('network_$n', 'work', 'roads_$n', 'course', 'LINE') -- a layer",
		"INSERT INTO roads_$n VALUES (1, topology.toTopoGeom('SRID=4269;LINESTRING(0 0, 2 2)', 'network_$n', 1)), (2, topology.toTopoGeom('SRID=4269;LINESTRING(0 2, 2 0)', 'network_$n', 1))",
	}},

	"pg_cron": {each: []string{
		"SELECT cron.schedule('job $n', '0 0 30 2 *', 'SELECT $n')",
		"INSERT INTO cron.job_run_details (jobid, status) SELECT jobid, 'succeeded' FROM cron.job",
	}},
	"pg_partman": {each: []string{
		"CREATE TABLE events_$n (id bigint NOT NULL, at timestamptz NOT NULL) PARTITION BY RANGE (id)",
		"SELECT create_parent('work.events_$n', 'id', 'native', '100', p_premake := 1)",
		"SELECT create_sub_parent('work.events_$n', 'id', 'native', '50', p_native_check := 'yes', p_premake := 1) -- in part_config_sub",
		"UPDATE part_config SET retention = '1000', retention_keep_table = false WHERE parent_table = 'work.events_$n'",
		"INSERT INTO events_$n SELECT i, now() FROM generate_series(1, 120) i", "SELECT run_maintenance('work.events_$n')",
		"INSERT INTO custom_time_partitions VALUES ('work.own_$n', 'work.own_$n_1', '[2020-01-01,2020-01-02)')",
	}},
	"vector": {
		// This index needs more memory than a server has by default, and more than 128 MB.
		once: []string{"CREATE TABLE documents (id int PRIMARY KEY, embedding vector(1536))"},
		each: []string{
			"INSERT INTO documents SELECT $n * 10 + i, ARRAY(SELECT sin(i * j + $n) FROM generate_series(1, 1536) j) FROM generate_series(0, 4) i",
			"SET maintenance_work_mem = '" + largeMemory + "'",
			"CREATE INDEX IF NOT EXISTS documents_near ON documents USING ivfflat (embedding vector_cosine_ops) WITH (lists = 500)",
			"ALTER TABLE documents ADD seen_$n timestamptz DEFAULT clock_timestamp()",
			"RESET maintenance_work_mem",
		},
	},
}

// largeMemory is enough for every index of the recipes.
const largeMemory = "256MB"
