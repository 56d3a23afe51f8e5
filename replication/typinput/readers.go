package typinput

import (
	"strings"

	"quorate/replication/pgversion"
)

// A rule says how to read the texts that match a pattern. Its SQL has the text as @. It names
// everything with its schema, because it runs with the caller's search_path, and has no constant
// of a type in readers, which would be read by the function that is being prepared.
type rule struct{ pattern, value string }

// dangling is an OID that depends on a text, from the last sixteenth of all OIDs.
const dangling = `pg_catalog.int4or(pg_catalog.hashtext(@), -268435456)::pg_catalog.oid`

// local matches the names that one server gives: temporary schemas with what is in them, and
// TOAST tables and their indexes, which are named after an OID.
var local = rule{`^(pg_(toast_)?temp_[0-9]+([.]|$)|pg_toast[.]pg_toast_[0-9]{5})`, dangling}

// readers are the rules of each type of pg_catalog. The first that matches counts.
var readers = withObjectTypes(map[string][]rule{
	// Rounding to the precision of a column does not check the range.
	"timestamp":   {{`^294277-01-01 00:00:00$`, `pg_catalog.timestamp_in('294276-12-31 23:59:59.9', 0, 0)`}},
	"timestamptz": {{`^294277-01-01 00:00:00[+]00$`, `pg_catalog.timestamptz_in('294276-12-31 23:59:59.9+00', 0, 0)`}},
	// Input negates the time last, and the smallest has no positive counterpart.
	"interval": {{`-2562047788:00:54[.]775808$`, `pg_catalog.interval_mi(` + interval(`pg_catalog.replace(@, '.775808', '.775807')`) + `, ` + interval(`'1 us'`) + `)`}},
	// AT TIME ZONE accepts any offset, input none from 16 hours on. Only rounding gives 24:00.
	"timetz": {
		{`^24:00:00` + farOffset, `pg_catalog.timetz(` + atOffset(`'23:59:59.9'`) + `, 0)`},
		{farOffset, atOffset(`pg_catalog.substring(@, '^[^+-]+')`)},
	},
	// circle(point, radius) accepts a negative radius.
	"circle": {{`[)],-`, `pg_catalog.circle(pg_catalog.substring(@, '[(].*[)]')::pg_catalog.point, pg_catalog.substring(@, '[)],(.*)>')::pg_catalog.float8)`}},
	// A role that was dropped is written as its number.
	"aclitem": {{`^[0-9]+=|/[0-9]+$`, `pg_catalog.` + droppedRoles + `(@)`}},

	// An overloaded name cannot be read at all. A sender that can, adds the arguments.
	"regproc": {{`[)]$`, `pg_catalog.regprocedurein($1)::pg_catalog.oid`}},
	"regoper": {{`[)]$`, `pg_catalog.regoperatorin($1)::pg_catalog.oid`}},
})

// withObjectTypes adds regclass and its like. Only the objects of a database can have a local name.
func withObjectTypes(rules map[string][]rule) map[string][]rule {
	for _, t := range pgversion.ObjectTypes {
		var first []rule
		if !t.Shared {
			first = []rule{local}
		}
		rules[t.Name] = append(first, rules[t.Name]...)
	}
	return rules
}

const farOffset = `[+-](1[6-9]|[2-9][0-9]|[0-9]{3})`

func interval(text string) string {
	return `pg_catalog.interval_in(pg_catalog.textout(` + text + `), 0, -1)`
}

// atOffset returns SQL for a time of day at the offset that the text has.
func atOffset(time string) string {
	offset := interval(`pg_catalog.regexp_replace(pg_catalog.substring(@, '[+-].*'), '^(.[0-9]+)$', E'\\1:00')`)
	utc := `pg_catalog.timetz_in(pg_catalog.textout(pg_catalog.textcat(` + time + `, '+00')), 0, -1)`
	return `pg_catalog.timezone(` + offset + `, pg_catalog.timetz_mi_interval(` + utc + `, ` + offset + `))`
}

// cases returns the WHEN clauses of a type's input function.
func cases(typ string) string {
	var b strings.Builder
	for _, r := range readers[typ] {
		b.WriteString(` WHEN @ COLLATE pg_catalog."C" OPERATOR(pg_catalog.~) '` + r.pattern + `' THEN (` + r.value + `)::pg_catalog.` + typ)
	}
	if strings.HasPrefix(typ, "reg") {
		number := `pg_catalog.` + droppedObject + `('` + typ + `', @)`
		b.WriteString(` WHEN ` + number + ` IS NOT NULL THEN ` + number + `::pg_catalog.` + typ)
	}
	return strings.ReplaceAll(b.String(), "@", "pg_catalog.textin($1)")
}

// droppedObject names the function with droppedObjectBody.
const droppedObject = prefix + "dropped_object"

// droppedObjectBody takes a type of reference and a text. If no object has that name, it returns the number
// of the one that replay has dropped, or of the role that it has renamed. Otherwise the result is null.
const droppedObjectBody = `
BEGIN
    EXECUTE format('SELECT %I(textout($1))', $1 || 'in') USING $2;
    RETURN NULL;
EXCEPTION WHEN undefined_table OR undefined_object OR undefined_function OR invalid_schema_name THEN
    IF to_regprocedure('quorate.dropped_number(text, text)') IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN quorate.dropped_number($1, $2);
END`

// droppedRoles names the function with droppedRolesBody.
const droppedRoles = prefix + "dropped_roles"

// droppedRolesBody reads an aclitem while roles exist that are called like its numbers, and rolls
// these back. No function puts several privileges into one item. A role keeps its number unless
// that belongs to another one here.
var droppedRolesBody = `
DECLARE
    item aclitem;
BEGIN
    INSERT INTO pg_authid (oid, rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolreplication, rolbypassrls, rolconnlimit)
    SELECT DISTINCT CASE WHEN EXISTS (SELECT FROM pg_authid a WHERE a.oid = n::oid) THEN ` + strings.ReplaceAll(dangling, "@", "n") + ` ELSE n::oid END,
           n, false, false, false, false, false, false, false, 0
      FROM unnest(ARRAY[substring($1, '^([0-9]+)='), substring($1, '/([0-9]+)$')]) n
     WHERE n IS NOT NULL AND NOT EXISTS (SELECT FROM pg_authid a WHERE a.rolname = n);
    item := aclitemin(textout($1));
    RAISE SQLSTATE 'QR001';
EXCEPTION WHEN SQLSTATE 'QR001' THEN
    RETURN item;
END`
