package extensions

import "regexp"

// sample is a way to declare a column, with an expression for its values. The expression depends on the integer n.
type sample struct{ modifier, value string }

// ownSRID is a reference system that the recipe of PostGIS adds.
const ownSRID = "900000"

const (
	digits = "lpad((n % 1000)::text, 3, '0')"
	point  = "ST_MakePoint(n % 170 + 1e-4 / (n + 3), n % 80 / 7.0)"
	floats = "ARRAY[n / 7.0, 1e-5 / (n + 1), n % 5]"
	moment = "timestamp '2020-02-29 01:02:03.456789' + n * interval '7 hours'"
)

// samples are by the name of the type. Indexes get the first one.
var samples = map[string][]sample{
	"bit": {{"(16)", "n"}}, "varbit": {{"", "n::bit(12)"}}, "bool": {{"", "n % 2 = 0"}}, "bytea": {{"", "int4send(n)"}}, "char": {{"", "chr(65 + n % 26)"}},
	"bpchar": {{"(9)", "n"}}, "name": {{"", "'n' || n"}}, "text": {{"", "'ä word ' || md5(n::text)"}}, "varchar": {{"", "'v' || n"}},
	"int2": {{"", "n % 30000"}}, "int4": {{"", "n"}}, "int8": {{"", "n * 4000000000"}}, "oid": {{"", "n"}}, "money": {{"", "n / 7.0"}},
	"float4": {{"", "n / 7.0"}}, "float8": {{"", "1e-4 / (n + 3)"}}, "numeric": {{"", "n / 7.0"}}, "uuid": {{"", "md5(n::text)"}},
	"date": {{"", moment}}, "time": {{"", moment}}, "timetz": {{"", "(" + moment + ")::timestamptz"}}, "timestamp": {{"", moment}}, "timestamptz": {{"", moment}},
	"interval": {{"", "n * interval '1 day 1 second'"}}, "inet": {{"", "'10.0.0.0'::inet + n"}}, "cidr": {{"", "'10.0.0.0'::inet + n"}},
	"macaddr": {{"", "left(md5(n::text), 12)"}}, "macaddr8": {{"", "left(md5(n::text), 16)"}}, "mood": {{"", "(enum_range(NULL::mood))[1 + n % 2]"}},

	"citext":    {{"", "'Ä Word ' || n"}},
	"cube":      {{"", "cube(" + floats + "::float8[], ARRAY[n, pi(), -1])"}},
	"earth":     {{"", "ll_to_earth(n % 80 / 7.0, n % 170 / 3.0)"}},
	"hstore":    {{"", `hstore(ARRAY['k' || n, 'a"\b', 'none'], ARRAY[n::text, '=>', NULL])`}},
	"query_int": {{"", "'1 & (!2 | ' || n || ')'"}},
	"lo":        {{"", "n"}},
	"ltree":     {{"", "'top.a_' || n % 7 || '.b' || n"}},
	"lquery":    {{"", "'top.*{1,3}.!a|b' || n || '@*'"}},
	"ltxtquery": {{"", "'a' || n || '% & !b*@'"}},
	"seg":       {{"", "round(n / 7.0, 3) || ' .. ' || n + 1"}, {"", "'~' || n || '.50'"}},

	// A question mark stands for the check digit, and an exclamation mark keeps a wrong one.
	"ean13":  {{"", "'400638133' || " + digits + " || '?'"}, {"", "'400638133' || " + digits + " || '0!'"}},
	"isbn":   {{"", "'030640' || " + digits + " || '?'"}},
	"isbn13": {{"", "'978030640' || " + digits + " || '?'"}},
	"ismn":   {{"", "'M23067' || " + digits + " || '?'"}},
	"ismn13": {{"", "'979023067' || " + digits + " || '?'"}},
	"issn":   {{"", "'1436' || " + digits + " || '?'"}},
	"issn13": {{"", "'9771436' || " + digits + " || '00?'"}},
	"upc":    {{"", "'03600029' || " + digits + " || '?'"}},

	"geometry": {
		{"(Point, 4269)", "ST_SetSRID(" + point + ", 4269)"},
		{"(LineStringZM)", "ST_MakeLine(ST_MakePoint(n, 1 / 3.0, 2, 3), ST_MakePoint(0, n, 1e-9, 4))"},
		{"", "ST_SetSRID(CASE n % 3 WHEN 0 THEN ST_Buffer(" + point + ", 1, 200) WHEN 1 THEN 'POLYGON EMPTY' ELSE 'CIRCULARSTRING(0 0, 1 1, 2 0)' END, " + ownSRID + ")"},
	},
	"geography": {
		{"(Point, 4269)", "ST_SetSRID(" + point + ", 4269)"},
		{"(Polygon)", "ST_SetSRID(ST_Expand(" + point + ", 0.5), 4326)"},
		{"", "ST_SetSRID(" + point + ", " + ownSRID + ")"},
	},
	"box2d":            {{"", point}},
	"box3d":            {{"", point}},
	"spheroid":         {{"", `'SPHEROID["own",' || 6378000 + n || ',298.257222101]'`}},
	"raster":           {{"", "ST_AddBand(ST_MakeEmptyRaster(3, 2, n / 7.0, 1, 0.5, -0.5, 0, 0, 4269), '32BF'::text, n / 3.0, -1)"}},
	"topoelement":      {{"", "ARRAY[n + 1, 1]"}},
	"topoelementarray": {{"", "ARRAY[ARRAY[n + 1, 1]]"}},

	"vector":    {{"(3)", floats}},
	"halfvec":   {{"(3)", floats}},
	"sparsevec": {{"(3)", floats + "::vector"}},
}

// keyOnly matches the types that exist only within indexes, and have no input.
var keyOnly = regexp.MustCompile(`^(gbtreekey.*|ghstore|gtrgm|intbig_gkey|ltree_gist|box2df|gidx)$`)

// methodOptions and classOptions are not the default.
var (
	methodOptions = map[string]string{
		"btree": "fillfactor = 60, deduplicate_items = off", "hash": "fillfactor = 50", "gist": "fillfactor = 60, buffering = on", "gin": "fastupdate = off",
		"spgist": "fillfactor = 50", "brin": "pages_per_range = 2", "bloom": "length = 96, col1 = 3", "hnsw": "m = 4, ef_construction = 8", "ivfflat": "lists = 1",
	}
	classOptions = map[string]string{
		"gist_trgm_ops": "siglen = 32", "gist_hstore_ops": "siglen = 32", "gist_ltree_ops": "siglen = 32", "gist__ltree_ops": "siglen = 32",
		"gist__intbig_ops": "siglen = 32", "gist__int_ops": "numranges = 20",
	}
)
