package profile

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"quorate/replication/globals"
	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/status/health"
)

// Servers can differ in their hardening: the objects of database postgres are not replicated, and of the rest only the changes
// on a leader are. Each topic is also a name for postgres.intended_differences.
const (
	topicPrivileges        = globals.SystemDatabases
	topicObjects           = "postgres_objects"
	topicSuperuser         = globals.SuperuserSettings
	topicInformationSchema = "information_schema"
)

// topics has for each the beginning of its problem, and what to do in the region that differs.
var topics = []struct{ name, subject, fix string }{
	{topicPrivileges, "the privileges or settings of the databases postgres and template1", "repeat the GRANT, REVOKE or ALTER DATABASE on each server"},
	{topicObjects, "the functions, views and extensions of database postgres", "create or drop them in database postgres on each server"},
	{topicSuperuser, "the settings of the superuser", "repeat ALTER ROLE … SET or RESET on each server"},
	{topicInformationSchema, "the privileges in information_schema", "repeat the GRANT or REVOKE on the leader, which sends it to all regions"},
}

const (
	// factsShown bounds the differences that one problem names.
	factsShown = 3
	// differingSchemaEvery is the interval at which information_schema is read while it seems to differ. The reading may
	// have preceded the replay of a command.
	differingSchemaEvery = 30 * time.Second
)

// localFacts is an expression, for a session with database postgres, that lists the facts of the first three topics. Each
// element has the topic, the digest of the value and the name, with tabs between them. They are bytes, because that database
// may have any encoding. $1 is the first database. Left out is what belongs to Quorate, to a superuser or to an extension.
const localFacts = `ARRAY(WITH system AS (SELECT oid, datname, datdba, datacl FROM pg_database WHERE datname IN ('postgres', 'template1')),
		settings AS (SELECT s.setrole, d.datname, split_part(v, '=', 1) AS name, v AS value
			FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) v
			WHERE s.setrole IN (0, 10) AND NOT starts_with(v, 'quorate.') AND (s.setdatabase = 0 OR d.datname IN ('postgres', 'template1', $1)
				OR d.oid IN (` + globals.FurtherOIDs + `) AND NOT starts_with(d.datname, 'quorate_'))),
		objects (class, oid, schema, kind, name) AS (SELECT tableoid, oid, pronamespace, 'function', proname FROM pg_proc WHERE oid >= 16384
			UNION ALL SELECT tableoid, oid, relnamespace, 'view', relname FROM pg_class WHERE oid >= 16384 AND relkind = 'v'),
		facts (topic, name, value) AS (
			SELECT '` + topicPrivileges + `', format('%s on %s for %s', x.privilege_type, d.datname, coalesce(r.rolname, 'PUBLIC')), ''
				FROM system d, aclexplode(nullif(coalesce(d.datacl, acldefault('d', d.datdba)), '{}')) x LEFT JOIN pg_authid r ON r.oid = x.grantee
				WHERE x.grantee = 0 OR NOT r.rolsuper AND r.rolname <> session_user AND NOT starts_with(r.rolname, 'quorate_dropped_')
			UNION SELECT '` + topicPrivileges + `', name || ' in ' || datname, value FROM settings
				WHERE setrole = 0 AND datname IN ('postgres', 'template1') AND name <> 'default_transaction_read_only'
			UNION SELECT '` + topicSuperuser + `', concat(name, ' in ' || datname), value FROM settings WHERE setrole = 10
			UNION SELECT '` + topicSuperuser + `', 'the security label of ' || provider, label FROM pg_shseclabel WHERE classoid = 'pg_authid'::regclass AND objoid = 10
			UNION SELECT '` + topicObjects + `', 'extension ' || extname, '' FROM pg_extension WHERE extname <> 'plpgsql'
			UNION SELECT '` + topicObjects + `', format('%s %s.%s', o.kind, n.nspname, o.name), '' FROM objects o JOIN pg_namespace n ON n.oid = o.schema
				WHERE n.nspname !~ '^(pg_temp_|(pg_)?quorate(_|$))' AND NOT starts_with(o.name, 'quorate_')
				  AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = o.class AND e.objid = o.oid AND e.deptype IN ('e', 'i') OFFSET 0))
	SELECT convert_to(concat_ws(E'\t', topic, encode(sha256(convert_to(value, encoding)), 'hex'), name), encoding)
		FROM facts, getdatabaseencoding() encoding ORDER BY topic, name COLLATE "C" LIMIT 5000)`

// factsByTopic returns the elements of localFacts in the form of a profile.
func factsByTopic(facts [][]byte) map[string]*profilepb.Facts {
	all := map[string]*profilepb.Facts{}
	for _, topic := range []string{topicPrivileges, topicObjects, topicSuperuser} {
		all[topic] = &profilepb.Facts{Digests: map[string]string{}}
	}
	for _, fact := range facts {
		topic, rest, _ := strings.Cut(strings.ToValidUTF8(string(fact), "?"), "\t")
		digest, name, _ := strings.Cut(rest, "\t")
		all[topic].Digests[name] = digest
	}
	return all
}

// readInformationSchema returns a digest of the privileges on that schema and its views, in the database of conn. A copy
// from an image of release 0.9 or older has PostgreSQL's defaults there.
func readInformationSchema(ctx context.Context, conn *pgx.Conn) (digest string, err error) {
	err = conn.QueryRow(ctx, `SELECT encode(sha256(convert_to(coalesce(string_agg(DISTINCT concat_ws(' ', o.name, x.privilege_type, r.rolname) COLLATE "C", ','), ''), 'UTF8')), 'hex')
		FROM pg_namespace n, LATERAL (SELECT '', n.nspacl UNION ALL SELECT c.relname::text, c.relacl FROM pg_class c WHERE c.relnamespace = n.oid AND c.oid < 16384) o (name, acl),
			aclexplode(nullif(o.acl, '{}')) x LEFT JOIN pg_authid r ON r.oid = x.grantee
		WHERE n.nspname = 'information_schema' AND r.rolsuper IS NOT TRUE`).Scan(&digest)
	return digest, err
}

// differences describes the facts of a topic in which the two servers differ. A release that does not read the topic differs from none.
func (c comparison) differences(topic string) (found []string) {
	here, there := c.here.GetHardening()[topic], c.there.GetHardening()[topic]
	// Each major version has other views, and a region may be about to create or drop a database.
	onlyShared := topic == topicInformationSchema
	if here == nil || there == nil || c.intended(topic) || onlyShared && c.here.GetMajor() != c.there.GetMajor() {
		return nil
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(here.Digests)), maps.Keys(there.Digests))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch mine, theirs := here.Digests[name], there.Digests[name]; {
		case mine == theirs, onlyShared && (mine == "" || theirs == ""):
		case mine == "":
			found = append(found, name+" is missing here")
		case theirs == "":
			found = append(found, name+" is only here")
		default:
			found = append(found, name+" differs")
		}
	}
	return found
}

// compareHardening returns a problem for each topic that differs. It shows no value, because a setting may be a secret.
func (c comparison) compareHardening() (problems []health.Problem) {
	for _, topic := range topics {
		found := c.differences(topic.name)
		if len(found) > factsShown {
			found = append(found[:factsShown], fmt.Sprintf("and %d more", len(found)-factsShown))
		}
		if len(found) > 0 {
			problems = append(problems, health.Of(fmt.Sprintf("%s differ from those of the leader %s (%s): make them equal, or list %s in %s",
				topic.subject, c.leader, strings.Join(found, ", "), topic.name, intendedKey), "-- "+topic.fix))
		}
	}
	return problems
}

// schemaDiffers reports whether another region's privileges in information_schema seem to differ from this one's. The caller holds mu.
func (k *Keeper) schemaDiffers(other *profilepb.Profile) bool {
	return len(comparison{here: k.profiles[k.cfg.Region], there: other}.differences(topicInformationSchema)) > 0
}

// topicsChanged reports whether a region's profile shows a change that the log may have brought to this server too. The
// server is then read again at once, so that the older reading does not pass for a difference.
func topicsChanged(before, now *profilepb.Profile) bool {
	differs := func(topic string) bool { return !proto.Equal(before.GetHardening()[topic], now.GetHardening()[topic]) }
	return before != nil && now != nil && (!proto.Equal(before.GetPassword(), now.GetPassword()) || differs(topicPrivileges) || differs(topicSuperuser))
}
