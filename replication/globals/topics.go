package globals

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// A topic is something that each server has had before it joined a cluster, and in which servers may differ on purpose.
// So a State does not make servers equal in it, unless it says that the topic was changed on a leader, or it comes with
// an image. The names are also those of postgres.intended_differences.
const (
	SuperuserPassword = "superuser_password"  // of the bootstrap superuser
	SuperuserSettings = "superuser_settings"  // of that role, in all databases but the local ones
	SystemDatabases   = "postgres_privileges" // the privileges and settings of the databases postgres and template1
)

// TopicNames lists all topics.
var TopicNames = []string{SuperuserPassword, SuperuserSettings, SystemDatabases}

// Topics are the values of topics, by name. quorate.own_topics makes those of a server.
type Topics map[string]Topic

// Topic is the value of one topic, which uses only one of the last three fields.
type Topic struct {
	// Changed says that the value is the result of the last change on a leader. Otherwise there was none, and the value is the sender's.
	Changed   bool               `json:"changed"`
	Password  Verifier           `json:"password"`
	Settings  []SuperuserSetting `json:"settings"`
	Databases []SystemDatabase   `json:"databases"`
}

// SuperuserSetting is the result of ALTER ROLE … SET for the bootstrap superuser. It holds in the first database if Here
// is set, and otherwise in Database, or in all if that is empty.
type SuperuserSetting struct {
	Here     bool     `json:"here"`
	Database string   `json:"database"`
	Values   []string `json:"values"`
}

// SystemDatabase is the result of GRANT, REVOKE and ALTER DATABASE on postgres or template1.
type SystemDatabase struct {
	Name            string      `json:"name"`
	Owner           string      `json:"owner"` // empty: the bootstrap superuser
	ConnectionLimit int         `json:"connection_limit"`
	Closed          bool        `json:"closed"`
	Template        bool        `json:"template"`
	Privileges      []Privilege `json:"privileges"` // without the owner's own; the owner as a grantor has no name
	Settings        []string    `json:"settings"`
}

// Topics returns what s says of topics; nil if it says nothing, as below log level 16.
func (s State) Topics() Topics {
	if s.Server == nil || s.WithoutRoles {
		return nil
	}
	return s.Server.Topics
}

// ApplyTopics gives the server the values of known.Topics and changes nothing else, like Apply within an open transaction.
func ApplyTopics(ctx context.Context, conn Conn, want State, known Known) (Outcome, error) {
	a, here, err := begin(ctx, conn, &known)
	if err != nil {
		return Outcome{}, err
	}
	_, err = a.converge(func(have State) []step {
		p := newPlanner(have, want, known, here)
		p.topics()
		return p.steps
	})
	return Outcome{Problems: a.problems()}, err
}

// Took reports whether all steps of a topic have succeeded.
func (o Outcome) Took(topic string) bool {
	return !slices.ContainsFunc(o.Problems, func(p Problem) bool { return strings.HasPrefix(p.What, topic+": ") })
}

func readTopics(ctx context.Context, conn Conn) (topics Topics, _ error) {
	var content []byte
	if err := conn.QueryRow(ctx, "SELECT jsonb_object_agg(t.name, t.value) FROM quorate.own_topics() t").Scan(&content); err != nil {
		return nil, fmt.Errorf("read the first superuser and the databases postgres and template1: %w", err)
	}
	if json.Unmarshal(content, &topics) != nil {
		return nil, fmt.Errorf("decode the first superuser and the databases postgres and template1: %d bytes of another form", len(content))
	}
	return topics, nil
}

// topics adds the steps for known.Topics. Their names begin with the topic's.
func (p *planner) topics() {
	for _, name := range sortedKeys(p.known.Topics, nil) {
		first, have, want := len(p.steps), p.have.ownTopics[name], p.known.Topics[name]
		switch name {
		case SuperuserPassword:
			if have.Password != want.Password {
				p.add("set it", "UPDATE pg_catalog.pg_authid SET rolpassword = NULLIF($1, '') WHERE oid = 10", string(want.Password))
			}
		case SuperuserSettings:
			p.superuserSettings(have.Settings, want.Settings)
		case SystemDatabases:
			for _, d := range want.Databases {
				if i := slices.IndexFunc(have.Databases, func(x SystemDatabase) bool { return x.Name == d.Name }); i >= 0 {
					p.systemDatabase(have.Databases[i], d)
				}
			}
		}
		for i := first; i < len(p.steps); i++ {
			p.steps[i].name = name + ": " + p.steps[i].name
		}
	}
}

// Kinds of the settings in topics. quorate.own_topics has the same conditions.
var (
	allSettings    = settingKind{"settings", "true"}
	systemSettings = settingKind{"settings", "v !~ '^quorate[.]'"}
)

func (p *planner) superuserSettings(mine, theirs []SuperuserSetting) {
	byDatabase := func(all []SuperuserSetting) map[string][]string {
		values := map[string][]string{}
		for _, s := range all {
			if s.Here {
				s.Database = p.here
			}
			values[s.Database] = s.Values
		}
		return values
	}
	have, want := byDatabase(mine), byDatabase(theirs)
	for _, database := range sortedKeys(have, want) {
		if !slices.Equal(have[database], want[database]) {
			p.steps = append(p.steps, step{"set them in " + cmp.Or(database, "all databases"),
				storeSettings(allSettings, &p.known.Bootstrap, database, append([]string{}, want[database]...))})
		}
	}
}

// systemDatabase never locks the sidecar out, which needs database postgres to close and replace the others.
func (p *planner) systemDatabase(have, want SystemDatabase) {
	on := "DATABASE " + quote(want.Name)
	if want.Owner != have.Owner && p.exists(want.Owner) {
		p.add("owner of "+want.Name, "ALTER "+on+" OWNER TO "+quote(cmp.Or(want.Owner, p.known.Bootstrap)))
		return // this changes the privileges too, so they are compared afterwards
	}
	if want.Name == "postgres" {
		want.Closed = want.Closed && have.Closed
	}
	if p.keepsSidecarOut(want.ConnectionLimit) && want.ConnectionLimit != have.ConnectionLimit {
		p.refuseLimit("connection limit of "+want.Name, want.ConnectionLimit)
		want.ConnectionLimit = have.ConnectionLimit
	}
	if want.ConnectionLimit != have.ConnectionLimit || want.Closed != have.Closed || want.Template != have.Template {
		p.add("options of "+want.Name, fmt.Sprintf("ALTER %s CONNECTION LIMIT %d ALLOW_CONNECTIONS %t IS_TEMPLATE %t", on, want.ConnectionLimit, !want.Closed, want.Template))
	}
	if !slices.Equal(have.Settings, want.Settings) {
		p.steps = append(p.steps, step{"settings of " + want.Name, storeSettings(systemSettings, nil, want.Name, want.Settings)})
	}
	connects := func(x Privilege) bool {
		return x.Privilege == "CONNECT" && (x.Grantee == "" || x.Grantee == p.known.Login)
	}
	if p.known.Login != "" && p.known.Login != have.Owner && !slices.ContainsFunc(want.Privileges, connects) {
		want.Privileges = append(slices.Clone(want.Privileges), Privilege{Privilege: "CONNECT", Grantee: p.known.Login})
	}
	p.privileges(on, have.Owner, have.Privileges, want.Privileges)
}
