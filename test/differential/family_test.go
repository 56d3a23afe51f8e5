package differential

import (
	"math/rand/v2"
	"strconv"
	"strings"
)

// family numbers a set of tables as a retention job has them. The partitioned table events has the partitions past and
// present, and the table future is to become one. Every try has the family 0.
type family int

// fill draws the alternatives of a text, and replaces # by the family's number.
func (f family) fill(r *rand.Rand, text string) string {
	return strings.ReplaceAll(fill(r, text), "#", strconv.Itoa(int(f)))
}

func (f family) create(r *rand.Rand) string {
	return f.fill(r, "CREATE TABLE events# (id int {PRIMARY KEY|PRIMARY KEY|NOT NULL}, v int, note text) PARTITION BY RANGE (id); "+
		"CREATE TABLE past# PARTITION OF events# FOR VALUES FROM (0) TO (100)"+
		"{|| PARTITION BY RANGE (id); CREATE TABLE past#_early PARTITION OF past# FOR VALUES FROM (0) TO (100)}; "+
		"CREATE TABLE present# PARTITION OF events# FOR VALUES FROM (100) TO (200); {CREATE INDEX ON events# (v); |}"+
		"{ALTER TABLE past# ADD CHECK (v >= 0); |ALTER TABLE past# ADD CHECK (id >= 0 AND id < 100); ||}"+
		"CREATE TABLE future# (id int {PRIMARY KEY|NOT NULL}, v int, note text); CREATE {UNIQUE |}INDEX lookup# ON future# (public.gated(v)); "+
		"INSERT INTO events# SELECT g, g, g % 3 FROM generate_series(90, 110) g; INSERT INTO future# SELECT g, g, g % 3 FROM generate_series(200, 210) g")
}

// anyIndex is an index that the family has, or that a command may have left.
const anyIndex = "{lookup#|lookup#|lookup#_ccnew|lookup#_ccold|built#|built#|future#_v_idx|future#_v_idx1|future#_gated_idx|future#_pkey_ccnew|aside#}"

var familyWrites = []string{
	"INSERT INTO future# VALUES ({211|212|213|214}, {200|300|301}, 'new')",
	"INSERT INTO {events#|past#|present#} VALUES ({1|2|150|151}, 7, 'new')",
	"UPDATE {future#|events#|past#} SET {note = id|v = v + 1000|v = 5|id = id + 11} WHERE id % {1|3} = 0",
	"DELETE FROM {future#|events#|past#} WHERE id % {2|5} = 0",
}

var familyCommands = []string{
	"ALTER TABLE events# ATTACH PARTITION {future# FOR VALUES FROM (200) TO (300)|past# FOR VALUES FROM (0) TO (100)}",
	"ALTER TABLE events# ATTACH PARTITION future# {FOR VALUES FROM (200) TO (300)|DEFAULT}",
	"ALTER TABLE events# DETACH PARTITION {past#|past#|present#|future#} {CONCURRENTLY|CONCURRENTLY|FINALIZE|}",
	"ALTER TABLE events# DETACH PARTITION past# FINALIZE",
	"CREATE {UNIQUE ||}INDEX {CONCURRENTLY |}{|built# |IF NOT EXISTS built# |lookup# }ON future# ({v|v|note|public.gated(v)})",
	"CREATE INDEX ON {|ONLY }events# ({v|note|public.gated(v)})",
	"ALTER INDEX events#_v_idx ATTACH PARTITION " + anyIndex,
	"DROP INDEX {CONCURRENTLY |}{IF EXISTS |}" + anyIndex,
	"DROP INDEX IF EXISTS lookup#_ccnew, lookup#_ccold, future#_v_idx, built#",
	"ALTER INDEX " + anyIndex + " {RENAME TO aside#|RENAME TO lookup#|SET (fillfactor = 60)}",
	"COMMENT ON INDEX " + anyIndex + " IS 'kept'",
	"REINDEX INDEX {CONCURRENTLY |}" + anyIndex,
	"REINDEX TABLE {CONCURRENTLY |}{future#|events#}",
	"ALTER TABLE future# {ADD UNIQUE USING INDEX|REPLICA IDENTITY USING INDEX|CLUSTER ON} " + anyIndex,
	"CREATE TABLE copy# (LIKE {future#|future#|past#} INCLUDING {ALL|INDEXES})",
	"DROP INDEX copy#_{gated_idx|gated_idx1|v_idx}",
	"ALTER TABLE {future#|events#} {ALTER note TYPE varchar(50)|ALTER v TYPE bigint|ALTER id TYPE bigint|DROP note|DROP v|RENAME v TO w}",
	"ALTER TABLE {future#|events#|past#} ADD {extra int DEFAULT 1|extra float8 DEFAULT random()|CHECK (id >= 0)|UNIQUE (id, v)|PRIMARY KEY (id)}",
	"CREATE TABLE refers# (id int PRIMARY KEY REFERENCES {events#|future#} (id))",
	"CREATE TRIGGER noted AFTER INSERT ON {events#|past#} FOR EACH ROW EXECUTE FUNCTION public.noted()",
	"ALTER TABLE {future#|past#|events#} {SET SCHEMA other|RENAME TO renamed#|OWNER TO dt_app|SET UNLOGGED|SET LOGGED}",
	"{TRUNCATE|VACUUM FULL|ANALYZE} {future#|events#|past#}",
	"DROP TABLE {past#|events#|future#|copy#}{| CASCADE}",
}

// upkeep draws a statement about the family's tables.
func (f family) upkeep(r *rand.Rand) string {
	if r.IntN(5) == 0 {
		return f.fill(r, one(r, familyWrites))
	}
	return f.fill(r, one(r, familyCommands))
}
