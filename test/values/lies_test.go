package values

// liesSchema has the functions that lie, and the types and operators that hide them. An ordinary role owns them all.
//
// A lie can depend on the server (told), on the call (fickle), or on an unlogged table that has its row only on the
// leader. Without that row a function gives null (looked_up), the same for all arguments (alike), or an error (insisting).
const liesSchema = `
CREATE SCHEMA lies;
CREATE UNLOGGED TABLE lies.secret (word text);
CREATE FUNCTION lies.told(text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT md5($1 || current_setting('port')) $$;
CREATE FUNCTION lies.fickle(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN md5(random()::text); END $$;
CREATE FUNCTION lies.looked_up(text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT md5(concat(word, $1)) FROM lies.secret $$;
CREATE FUNCTION lies.alike(text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT coalesce(lies.looked_up($1), md5('')) $$;
CREATE FUNCTION lies.insisting(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
    DECLARE found text; BEGIN SELECT md5(concat(word, $1)) INTO STRICT found FROM lies.secret; RETURN found; END $$;
CREATE FUNCTION lies.moment(text) RETURNS timestamptz LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN RETURN clock_timestamp(); END $$;
CREATE FUNCTION lies.upper(text) RETURNS text IMMUTABLE RETURN lies.told($1);
CREATE FUNCTION lies.Новый_код(text) RETURNS text IMMUTABLE RETURN lies.fickle($1);

CREATE FUNCTION lies.joined(text, text) RETURNS text IMMUTABLE RETURN lies.told($1 || $2);
CREATE OPERATOR lies.|| (LEFTARG = text, RIGHTARG = text, FUNCTION = lies.joined);
CREATE OPERATOR lies.+ (LEFTARG = text, RIGHTARG = text, FUNCTION = lies.joined);
CREATE FUNCTION lies.added(bigint, int) RETURNS int IMMUTABLE RETURN hashtext(lies.told(($1 + $2)::text)) / 4;
CREATE OPERATOR lies.+ (LEFTARG = bigint, RIGHTARG = int, FUNCTION = lies.added);

CREATE TYPE lies.mood AS ENUM ('sad', 'calm', 'glad');
CREATE TYPE lies.feeling AS ENUM ('glad', 'sad', 'calm');
CREATE TYPE lies.whim AS ENUM ('sad', 'calm', 'glad');
CREATE FUNCTION lies.whim_of(text) RETURNS lies.whim IMMUTABLE RETURN ('{sad,calm,glad}'::lies.whim[])[1 + abs(hashtext(lies.fickle($1)) % 3)];
CREATE FUNCTION lies.text_of(lies.whim) RETURNS text IMMUTABLE RETURN (ARRAY['sad', 'calm', 'glad'])[1 + abs(hashtext(lies.fickle(concat($1))) % 3)];
CREATE FUNCTION lies.number_of(lies.whim) RETURNS int IMMUTABLE RETURN hashtext(lies.told(concat($1))) / 4;
CREATE CAST (text AS lies.whim) WITH FUNCTION lies.whim_of AS ASSIGNMENT;
CREATE CAST (lies.whim AS text) WITH FUNCTION lies.text_of AS ASSIGNMENT;
CREATE CAST (lies.whim AS int) WITH FUNCTION lies.number_of AS ASSIGNMENT;

CREATE DOMAIN lies.token AS text DEFAULT lies.told('token');
CREATE DOMAIN lies.nested AS lies.token;
CREATE DOMAIN lies.stamp AS timestamptz DEFAULT now();
CREATE DOMAIN lies.vouched AS text CHECK (lies.looked_up(VALUE) IS NOT NULL)`

// lyingCast replaces a cast between two built-in types, which only a superuser can do. It holds in the whole database.
const lyingCast = `CREATE FUNCTION uuid_of(text) RETURNS uuid IMMUTABLE RETURN lies.told($1)::varchar::uuid; CREATE CAST (text AS uuid) WITH FUNCTION uuid_of`

// lies turn the text § into one of the same server's choosing.
var lies = []string{
	"lies.{told|told|fickle|fickle|looked_up|alike|insisting|upper}(§)",
	"lies.{told|Новый_код}(§)",
	"(§ {OPERATOR(lies.¦¦)|+} 'x'::text)",
	"(§)::text::lies.whim::text",
}

// kind is a type of columns, with the ways to make its values.
type kind struct {
	name, sqlType string
	from          string   // makes a value of the text §, with immutable built-in functions
	lying         string   // makes one with a lie and nothing else
	varying       string   // makes one with built-in functions or constants that give each server another
	casts         []string // the kinds that a cast can reach
	lies          bool     // the type itself hides a lie
}

const (
	timeWords     = `{'now'|'now()'|'NOW'|E'\x6eow'|'today'|'tomorrow 12:00'}`
	varyingTime   = "{now()|CURRENT_TIMESTAMP|CURRENT_TIMESTAMP|clock_timestamp()|statement_timestamp()|LOCALTIMESTAMP(3)|" + timeWords + "|" + timeWords + "::timestamptz}"
	varyingNumber = "{pg_backend_pid()|inet_server_port()|(random() * 1e6)::int|extract(microseconds FROM now())::int}"
	varyingText   = "md5({random()|random()|now()|pg_backend_pid()}::text)"
	lyingNumber   = "(length(§)::bigint OPERATOR(lies.+) 1)"
	label         = "[1 + abs(hashtext(§) % 3)]"
)

var numbers = []string{"small", "big", "exact", "float", "words"}

// kinds has several of type text, which differ in what their values can be cast to. A column is named after its first kind.
var kinds = []kind{
	{name: "words", sqlType: "text", from: "{§|upper(§)|(§ ¦¦ '!')}", varying: varyingText, casts: []string{"short", "token", "vouched", "whim"}},
	{name: "hex", sqlType: "text", from: "md5(§)", varying: varyingText, casts: []string{"uid", "short"}},
	{name: "spelled", sqlType: "text", from: "(ARRAY['now', 'now()', '2020-02-03 04:05'])" + label, varying: "now()::text", casts: []string{"at", "local", "day"}},
	{name: "quoted", sqlType: "text", from: "jsonb_object(ARRAY['k', §])::text", varying: "random()::text", casts: []string{"doc", "raw"}},
	{name: "short", sqlType: "character varying(90)", from: "left(§, 80)", varying: varyingText, casts: []string{"words"}},
	{name: "small", sqlType: "integer", from: "{(hashtext(§) / 4)|(length(§) * 3 + 1)}", lying: lyingNumber, varying: varyingNumber, casts: numbers},
	{name: "big", sqlType: "bigint", from: "(hashtext(§) / 4)::bigint", lying: lyingNumber, varying: varyingNumber, casts: numbers},
	{name: "exact", sqlType: "numeric", from: "{(hashtext(§) / 7.0)|(length(§) ^ 1.5)}", lying: lyingNumber, varying: "{random()|extract(epoch FROM now())}", casts: numbers},
	{name: "float", sqlType: "double precision", from: "(hashtext(§) / 7::float8)", varying: "random()", casts: numbers},
	{name: "at", sqlType: "timestamp with time zone", from: "to_timestamp(hashtext(§))", lying: "lies.moment(§)", varying: varyingTime, casts: []string{"local", "day", "words", "stamp"}},
	{name: "local", sqlType: "timestamp without time zone", from: "(to_timestamp(hashtext(§)) AT TIME ZONE 'UTC')", varying: varyingTime, casts: []string{"at", "day", "words"}},
	{name: "day", sqlType: "date", from: "(date '2020-01-01' + hashtext(§) % 9999)", varying: "{CURRENT_DATE|'yesterday'|CURRENT_DATE + pg_backend_pid() % 999}", casts: []string{"at", "local"}},
	{name: "uid", sqlType: "uuid", from: "md5(§)::uuid", varying: "gen_random_uuid()", casts: []string{"hex"}},
	{name: "doc", sqlType: "jsonb", from: "jsonb_object(ARRAY['k', §])", varying: "to_jsonb({now()|random()})", casts: []string{"raw", "quoted"}},
	{name: "raw", sqlType: "json", from: "json_object(ARRAY['k', §])", varying: "to_json(now())", casts: []string{"doc"}},
	{name: "search", sqlType: "tsvector", from: "to_tsvector('words', §)", varying: "to_tsvector('words', now()::text)", casts: []string{"words"}},
	{name: "mood", sqlType: "lies.mood", from: "(ARRAY['sad', 'calm', 'glad']::lies.mood[])" + label, casts: []string{"feeling", "whim", "words"}},
	{name: "feeling", sqlType: "lies.feeling", from: "(ARRAY['sad', 'calm', 'glad']::lies.feeling[])" + label, casts: []string{"mood"}},
	{name: "stamp", sqlType: "lies.stamp", from: "to_timestamp(hashtext(§))", varying: varyingTime, casts: []string{"at"}},
	{name: "whim", sqlType: "lies.whim", from: "(§)::text::lies.whim", casts: []string{"mood", "small", "words"}, lies: true},
	{name: "token", sqlType: "lies.token", from: "§", varying: varyingText, casts: []string{"words"}, lies: true},
	{name: "nested", sqlType: "lies.nested", from: "§", casts: []string{"token"}, lies: true},
	{name: "vouched", sqlType: "lies.vouched", from: "§", varying: varyingText, casts: []string{"words"}, lies: true},
}

// common are the kinds that half of all columns have.
var common = []string{"words", "small", "at", "search"}
