package globals

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/ownname"
	"quorate/replication/sqltext"
)

// step removes one difference. Its name is for people.
type step struct {
	name       string
	statements []statement
}

type statement struct {
	sql  string
	args []any
}

// planner finds the steps from a server's current state to the wanted one.
type planner struct {
	have, want State
	known      Known
	here       string // the current database
	steps      []step
	mine       map[string]*Role
	theirs     map[string]*Role
}

func (p *planner) add(name, sql string, args ...any) {
	p.steps = append(p.steps, step{name, []statement{{sql, args}}})
}

func index(roles []Role) map[string]*Role {
	m := make(map[string]*Role, len(roles))
	for i := range roles {
		m[roles[i].Name] = &roles[i]
	}
	return m
}

func newPlanner(have, want State, known Known, here string) *planner {
	return &planner{have: have, want: want, known: known, here: here, mine: index(have.Roles), theirs: index(want.Roles)}
}

// plan returns the steps, in order. Steps that fail are retried after the others.
func plan(have, want State, known Known, here string) []step {
	have, want = common(have, want)
	p := newPlanner(have, want, known, here)
	if !want.WithoutRoles || want.Further {
		p.roles()
		p.memberships()
	}
	p.settings(plainSettings, have.Settings, want.Settings)
	if want.QuorateSettings != nil {
		p.settings(quorateSettings, have.QuorateSettings, want.QuorateSettings)
	}
	if !want.RolesOnly {
		p.database()
	}
	if !want.WithoutRoles {
		p.parameters()
		p.otherDatabases()
		p.topics()
	}
	if !want.RolesOnly {
		p.connectionLimit()
		p.eventTriggers()
	}
	return p.steps
}

// exists reports whether a role's name can be used here. Predefined roles are in no
// State, and differ by version.
func (p *planner) exists(role string) bool {
	return role == "" || p.mine[role] != nil || strings.HasPrefix(role, "pg_") && slices.Contains(p.known.Predefined, role)
}

func (p *planner) own(role string) bool { return p.mine[role] != nil && p.mine[role].Own }

func (p *planner) roles() {
	for i := range p.want.Roles {
		want := p.want.Roles[i]
		have := p.mine[want.Name]
		if have == nil {
			p.add("create role "+want.Name, "CREATE ROLE "+quote(want.Name))
			continue // its attributes are compared from now on
		}
		if have.Own {
			continue
		}
		if want.Own { // the other region does not tell these, and this one's sidecar may soon log in as this role
			want.Login, want.Verifier = have.Login, have.Verifier
		}
		if !equal(have.Comment, want.Comment) {
			p.add("comment on role "+want.Name, "COMMENT ON ROLE "+quote(want.Name)+" IS "+literal(want.Comment))
		}
		p.labels("role "+want.Name, "pg_authid", "rolname", want.Name, have.Labels, want.Labels)
		was := *have
		was.Own, was.Comment, was.Labels = want.Own, want.Comment, want.Labels
		if !reflect.DeepEqual(was, want) {
			// Not with ALTER ROLE, whose text would contain the verifier, and which
			// cannot remove VALID UNTIL.
			p.add("alter role "+want.Name, `UPDATE pg_catalog.pg_authid SET rolsuper = $2, rolinherit = $3, rolcreaterole = $4, rolcreatedb = $5, rolcanlogin = $6,
				rolreplication = $7, rolbypassrls = $8, rolconnlimit = $9, rolvaliduntil = $10::timestamp AT TIME ZONE 'UTC', rolpassword = NULLIF($11, '') WHERE rolname = $1`,
				want.Name, want.Superuser, want.Inherit, want.CreateRole, want.CreateDB, want.Login, want.Replication, want.BypassRLS,
				want.ConnectionLimit, want.ValidUntil, string(want.Verifier))
		}
	}
}

// stray names the steps that would make a server equal to the State that was applied last:
// what was changed on this server alone.
func stray(have State, known Known, here string) []string {
	names := []string{}
	if known.Before == nil {
		return names
	}
	known.Topics = nil // they are the leader's changes
	for _, s := range append(plan(have, *known.Before, known, here), drops(have, *known.Before, known)...) {
		if !slices.Contains(known.Failed, s.name) {
			names = append(names, s.name)
		}
	}
	var renamed []string
	for _, r := range known.Renamed {
		renamed = append(renamed, r.From)
	}
	slices.Sort(renamed)
	return append(names, renaming(renamed...))
}

// object returns what a step is about, from the step's name.
func object(name string) string {
	verb, rest, _ := strings.Cut(name, " ")
	if slices.Contains([]string{"alter", "create", "drop", "enable", "rename"}, verb) {
		return rest
	}
	return name
}

// renamedBack adds to the renamed roles of a State those that were renamed on this server
// alone.
func renamedBack(want State, known Known) []Change {
	renamed := slices.Clone(want.Renamed)
	for _, r := range known.Renamed {
		if i := slices.IndexFunc(renamed, func(c Change) bool { return c.From == r.To }); i >= 0 {
			renamed[i].From = r.From
		} else {
			renamed = append(renamed, r)
		}
	}
	return renamed
}

// renames returns one step for all renamed roles that are movable, and what it calls
// dropped roles whose names are taken over. A name that another role keeps is not taken.
func renames(want State, here map[string]uint32, movable []string) (s step, aside map[string]string) {
	going := map[string]string{}
	for _, r := range want.Renamed {
		if slices.Contains(movable, r.From) {
			going[r.From] = r.To
		}
	}
	free := func(name string) bool {
		_, taken := here[name]
		return !taken || going[name] != "" || slices.Contains(want.Dropped, name) && slices.Contains(movable, name)
	}
	for again := true; again; {
		again = false
		for from, to := range going {
			if !free(to) {
				delete(going, from)
				again = true
			}
		}
	}
	rename := func(from, to string) {
		s.statements = append(s.statements, statement{sql: "ALTER ROLE " + quote(from) + " RENAME TO " + quote(to)})
	}
	aside = map[string]string{}
	between := map[string]string{} // names of roles whose next name is still taken
	for _, from := range sortedKeys(going, nil) {
		name := going[from]
		if oid, taken := here[name]; taken && going[name] != "" {
			between[name] = fmt.Sprint("quorate_renamed_", oid)
			rename(name, between[name])
		} else if taken {
			aside[name] = fmt.Sprint(asidePrefix, oid)
			rename(name, aside[name])
		}
	}
	for _, from := range sortedKeys(going, nil) {
		rename(cmp.Or(between[from], from), going[from])
	}
	s.name = renaming(sortedKeys(going, nil)...)
	return s, aside
}

func renaming(roles ...string) string { return "rename role " + strings.Join(roles, ", ") }

// reassignments returns the steps that give away what roles owned, all at once: what a
// role gets in one of them is not given away by another.
func reassignments(changes []Change, have State, aside map[string]string) (steps []step) {
	reassign := func(from, to string) statement {
		return statement{sql: "REASSIGN OWNED BY " + quote(from) + " TO " + quote(to)}
	}
	// giveAway leaves the role what it has got since the leader ran the command.
	giveAway := func(c Change, to string) []statement {
		if c.Objects == nil {
			return []statement{reassign(c.From, to)}
		}
		return []statement{{"SELECT quorate.narrow_reassign($1, $2)", []any{c.From, c.Objects}}, reassign(c.From, to), {sql: "SELECT quorate.widen()"}}
	}
	name := func(c Change) string { return "reassign what " + c.From + " owned to " + c.To }
	here := index(have.Roles)
	var due []Change
	for _, c := range changes {
		if c.Dropped {
			c.From = cmp.Or(aside[c.From], c.From)
			if here[c.From] == nil {
				continue // it is dropped here too
			}
		}
		due = append(due, c)
	}
	for len(due) > 0 {
		// A role must have given away its own objects before it gets others.
		i := slices.IndexFunc(due, func(c Change) bool {
			return !slices.ContainsFunc(due, func(other Change) bool { return other.From == c.To })
		})
		if i < 0 {
			break
		}
		steps = append(steps, step{name(due[i]), giveAway(due[i], due[i].To)})
		due = slices.Delete(due, i, i+1)
	}
	if len(due) == 0 {
		return steps
	}
	// Roles that exchanged their objects: others hold these meanwhile.
	exchange := step{name: name(due[0])}
	for i, c := range due {
		holder := fmt.Sprint("quorate_holder_", i)
		exchange.statements = slices.Concat(exchange.statements, []statement{{sql: "CREATE ROLE " + holder}}, giveAway(c, holder))
	}
	for i, c := range due {
		holder := fmt.Sprint("quorate_holder_", i)
		exchange.statements = append(exchange.statements, reassign(holder, c.To), statement{sql: "DROP ROLE " + holder})
	}
	return append(steps, exchange)
}

// drops returns the steps that drop the roles of earlier States that are missing from
// this one.
func drops(have, want State, known Known) []step {
	p := newPlanner(have, want, known, "")
	if want.WithoutRoles {
		return nil
	}
	for i := range have.Roles {
		if r := &have.Roles[i]; p.leaves(r.Name) {
			p.steps = append(p.steps, dropping(r.Name))
		}
	}
	return p.steps
}

func dropping(role string) step {
	return step{"drop role " + role, []statement{{sql: "DROP ROLE " + quote(role)}}}
}

// leaves reports whether the leader has dropped a role that exists here.
func (p *planner) leaves(role string) bool {
	if p.mine[role] == nil || p.theirs[role] != nil || p.own(role) {
		return false
	}
	// A provisional State may be older than the role, unless it says what became of it.
	gone := !p.want.Provisional || slices.Contains(p.want.Dropped, role) || slices.ContainsFunc(p.want.Renamed, func(c Change) bool { return c.From == role })
	return gone && slices.Contains(p.known.Roles, role) || ownname.IsDroppedRole(role)
}

// translated returns the wanted memberships as this server's version of PostgreSQL has them.
//
// Before 16 any superuser could be the grantor, and a member inherited if it had the attribute
// INHERIT. From 16 on a grantor needs ADMIN on the role, unless it is the bootstrap superuser, and
// each of several grantors gives a membership with options of its own.
func (p *planner) translated() (all []Membership) {
	at := map[[2]string]int{}
	for _, m := range p.want.Memberships {
		if p.known.GrantorsCount && m.Inherit == nil {
			inherit, set := p.theirs[m.Member] == nil || p.theirs[m.Member].Inherit, true
			m.Grantor, m.Inherit, m.Set = nil, &inherit, &set
		}
		if i, seen := at[[2]string{m.Role, m.Member}]; seen && !p.known.GrantorsCount {
			all[i].Admin = all[i].Admin || m.Admin
			continue
		}
		at[[2]string{m.Role, m.Member}] = len(all)
		all = append(all, m)
	}
	return all
}

// memberships compares memberships by role and member on servers before PostgreSQL 16,
// which record only one grantor.
func (p *planner) memberships() {
	type key struct{ role, member, grantor string }
	keyOf := func(m *Membership) key {
		k := key{role: m.Role, member: m.Member}
		if p.known.GrantorsCount && m.Grantor != nil {
			k.grantor = *m.Grantor
		}
		return k
	}
	want := p.translated()
	wanted := map[key]*Membership{}
	for i := range want {
		m := &want[i]
		if !p.own(m.Member) && (p.exists(m.Role) || p.theirs[m.Role] != nil) && (p.exists(m.Member) || p.theirs[m.Member] != nil) {
			wanted[keyOf(m)] = m
		}
	}
	granted := map[key]*Membership{}
	for i := range p.have.Memberships {
		m := &p.have.Memberships[i]
		granted[keyOf(m)] = m
		// Memberships of roles that exist only here are left alone, because no other
		// region knows them.
		if wanted[keyOf(m)] != nil || p.want.Further || p.own(m.Member) || !p.shared(m.Member) || !p.shared(m.Role) {
			continue
		}
		p.add("revoke "+m.Role+" from "+m.Member, "REVOKE "+quote(m.Role)+" FROM "+quote(m.Member)+p.grantedBy(m))
	}
	for i := range want {
		m := &want[i]
		if wanted[keyOf(m)] != m {
			continue
		}
		have := granted[keyOf(m)]
		if have != nil && have.Admin == m.Admin && agree(have.Inherit, m.Inherit) && agree(have.Set, m.Set) {
			continue
		}
		var options []string
		if p.known.GrantorsCount {
			options = append(options, "ADMIN "+boolean(m.Admin))
			if m.Inherit != nil && m.Set != nil {
				options = append(options, "INHERIT "+boolean(*m.Inherit), "SET "+boolean(*m.Set))
			}
		} else if m.Admin {
			options = append(options, "ADMIN OPTION")
		}
		sql := "GRANT " + quote(m.Role) + " TO " + quote(m.Member)
		if len(options) > 0 {
			sql += " WITH " + strings.Join(options, ", ")
		}
		s := step{name: "grant " + m.Role + " to " + m.Member, statements: []statement{{sql: sql + p.grantedBy(m)}}}
		if have != nil && have.Admin && !m.Admin && !p.known.GrantorsCount {
			s.statements = slices.Insert(s.statements, 0, statement{sql: "REVOKE ADMIN OPTION FOR " + quote(m.Role) + " FROM " + quote(m.Member)})
		}
		p.steps = append(p.steps, s)
	}
}

// shared reports whether the leader has a role of this server too.
func (p *planner) shared(role string) bool {
	return p.theirs[role] != nil || p.want.Further || strings.HasPrefix(role, "pg_")
}

func (p *planner) grantedBy(m *Membership) string {
	if m.Grantor == nil || !p.exists(*m.Grantor) {
		return " GRANTED BY " + quote(p.known.Bootstrap)
	}
	return " GRANTED BY " + quote(*m.Grantor)
}

// ReadOnlyOverride begins the stored setting with which the sidecar gives all roles a default on its own server.
// PostgreSQL reads the name in any case of letters, and ALTER ROLE stores it in lower case. So no client's setting begins like this.
const ReadOnlyOverride = "DEFAULT_TRANSACTION_READ_ONLY="

// settingKind is a list of a State, and a condition on a stored setting v that is true if the list has it.
// state.sql has the same conditions. The sidecar's own settings, LimitSetting, ReadOnlyOverride and
// quorate.lent_superuser, are of neither kind.
type settingKind struct{ name, condition string }

var (
	plainSettings   = settingKind{"settings", `v !~ '^(quorate[.](?!shard=)|` + ReadOnlyOverride + `)'`}
	quorateSettings = settingKind{"Quorate's settings", `v ~ '^quorate[.](?!(shard|connection_limit|lent_superuser)=)'`}
)

// storeSettings writes the settings of one kind in their stored form, for a role or all (nil), in a database or all
// (""). To set a value with a statement, this session would have to accept it.
func storeSettings(kind settingKind, role *string, database string, values []string) []statement {
	const (
		roleOID     = `CASE WHEN $1::text IS NULL THEN 0 ELSE (SELECT oid FROM pg_catalog.pg_authid WHERE rolname = $1::text) END`
		databaseOID = `CASE WHEN $2::text = '' THEN 0 ELSE (SELECT oid FROM pg_catalog.pg_database WHERE datname = $2::text) END`
		row         = `setrole = ` + roleOID + ` AND setdatabase = ` + databaseOID
	)
	args := []any{role, database, values}
	return []statement{
		{`UPDATE pg_catalog.pg_db_role_setting SET setconfig = $3::text[] || ARRAY(SELECT v FROM pg_catalog.unnest(setconfig) v WHERE NOT ` + kind.condition + `) WHERE ` + row, args},
		{`INSERT INTO pg_catalog.pg_db_role_setting (setrole, setdatabase, setconfig)
			SELECT k.role, k.database, $3::text[] FROM (VALUES (` + roleOID + `, ` + databaseOID + `)) k (role, database)
			 WHERE k IS NOT NULL AND NOT EXISTS (SELECT FROM pg_catalog.pg_db_role_setting WHERE ` + row + `)`, args},
		{`DELETE FROM pg_catalog.pg_db_role_setting WHERE setconfig = '{}' AND $3::text[] IS NOT NULL AND ` + row, args},
	}
}

func (p *planner) settings(kind settingKind, mine, theirs []Setting) {
	type key struct {
		role string
		here bool
	}
	keyOf := func(s *Setting) key { return key{deref(s.Role), s.Here} }
	applies := func(s *Setting) bool {
		if s.Here && p.want.RolesOnly {
			return false
		}
		if p.want.Further {
			return s.Here && p.exists(deref(s.Role)) && !p.own(deref(s.Role))
		}
		if s.Role == nil {
			return s.Here || !p.want.DatabaseOnly
		}
		return (!p.want.WithoutRoles || s.Here && p.want.RoleSettingsHere) && !p.own(*s.Role) && p.theirs[*s.Role] != nil
	}
	have := map[key]*Setting{}
	for i := range mine {
		have[keyOf(&mine[i])] = &mine[i]
	}
	set := func(s *Setting, values []string) {
		name := kind.name + " of " + cmp.Or(deref(s.Role), "all roles")
		database := ""
		if s.Here {
			name, database = name+" in this database", p.here
		}
		p.steps = append(p.steps, step{name, storeSettings(kind, s.Role, database, values)})
	}
	wanted := map[key]bool{}
	for i := range theirs {
		s := &theirs[i]
		wanted[keyOf(s)] = true
		if was := have[keyOf(s)]; applies(s) && (was == nil || !slices.Equal(was.Values, s.Values)) {
			set(s, s.Values)
		}
	}
	for i := range mine {
		if s := &mine[i]; !wanted[keyOf(s)] && applies(s) {
			set(s, []string{})
		}
	}
}

func (p *planner) database() {
	on := "DATABASE " + quote(p.here)
	if p.want.Owner != p.have.Owner && p.exists(p.want.Owner) {
		p.add("owner of the database", "ALTER "+on+" OWNER TO "+quote(p.want.Owner))
		return // this changes the privileges too, so they are compared afterwards
	}
	if !equal(p.want.Comment, p.have.Comment) {
		p.add("comment on the database", "COMMENT ON "+on+" IS "+literal(p.want.Comment))
	}
	p.labels("the database", "pg_database", "datname", p.here, p.have.Labels, p.want.Labels)
	p.privileges(on, p.have.Owner, p.have.Privileges, p.want.Privileges)
}

func (p *planner) parameters() {
	if p.want.Parameters == nil {
		return
	}
	by := func(all []Privilege) map[string][]Privilege {
		m := map[string][]Privilege{}
		for _, x := range all {
			m[x.Name] = append(m[x.Name], x)
		}
		return m
	}
	have, want := by(p.have.Parameters), by(p.want.Parameters)
	for _, name := range sortedKeys(have, want) {
		p.privileges("PARAMETER "+pgx.Identifier(strings.Split(name, ".")).Sanitize(), p.have.Owner, have[name], want[name])
	}
}

// privileges makes the grants equal. Revoking a privilege also revokes its grant
// option.
func (p *planner) privileges(on, owner string, have, want []Privilege) {
	as := func(x Privilege, sql string) {
		s := step{name: strings.ToLower(sql[:strings.IndexByte(sql, ' ')]) + " " + x.Privilege + " on " + on, statements: []statement{{sql: sql}}}
		if x.Grantor != "" && x.Grantor != owner {
			s.statements = p.actingAs(x.Grantor, statement{sql: sql})
		}
		p.steps = append(p.steps, s)
	}
	grantee := func(x Privilege) string {
		if x.Grantee == "" {
			return "PUBLIC"
		}
		return quote(x.Grantee)
	}
	for _, x := range have {
		if !slices.Contains(want, x) && (x.Grantee == "" || p.shared(x.Grantee) && !p.own(x.Grantee) || p.leaves(x.Grantee)) {
			as(x, "REVOKE "+x.Privilege+" ON "+on+" FROM "+grantee(x)+" CASCADE")
		}
	}
	for _, x := range want {
		if slices.Contains(have, x) || !p.exists(x.Grantee) || !p.exists(x.Grantor) {
			continue
		}
		sql := "GRANT " + x.Privilege + " ON " + on + " TO " + grantee(x)
		if x.Option {
			sql += " WITH GRANT OPTION"
		}
		as(x, sql)
	}
}

// actingAs runs a statement as another role. A role that is no superuser itself must be a
// member of it: here that is undone in the same transaction.
func (p *planner) actingAs(role string, s statement) []statement {
	act := []statement{{sql: "SET LOCAL ROLE " + quote(role)}, s, {sql: "RESET ROLE"}}
	if p.known.Login == "" || role == p.known.Login || slices.ContainsFunc(p.have.Memberships, func(m Membership) bool { return m.Role == role && m.Member == p.known.Login }) {
		return act
	}
	act = slices.Insert(act, 0, statement{sql: "GRANT " + quote(role) + " TO " + quote(p.known.Login)})
	return append(act, statement{sql: "REVOKE " + quote(role) + " FROM " + quote(p.known.Login)})
}

func (p *planner) eventTriggers() {
	have := map[string]*EventTrigger{}
	for i := range p.have.EventTriggers {
		have[p.have.EventTriggers[i].Name] = &p.have.EventTriggers[i]
	}
	for i := range p.want.EventTriggers {
		want := p.want.EventTriggers[i]
		was := have[want.Name]
		delete(have, want.Name)
		name := "event trigger " + want.Name
		if was != nil && (was.Event != want.Event || was.Function != want.Function || !slices.Equal(was.Tags, want.Tags)) {
			p.add("drop "+name, "DROP EVENT TRIGGER "+quote(want.Name))
			was = nil
		}
		if was == nil {
			when := ""
			if len(want.Tags) > 0 {
				tags := make([]string, len(want.Tags))
				for i := range want.Tags {
					tags[i] = literal(&want.Tags[i])
				}
				when = " WHEN TAG IN (" + strings.Join(tags, ", ") + ")"
			}
			p.add("create "+name, "CREATE EVENT TRIGGER "+quote(want.Name)+" ON "+want.Event+when+" EXECUTE FUNCTION "+want.Function+"()")
			continue // the rest is compared from now on
		}
		if was.Owner != want.Owner && p.exists(want.Owner) {
			p.add("owner of "+name, "ALTER EVENT TRIGGER "+quote(want.Name)+" OWNER TO "+quote(want.Owner))
		}
		if was.Enabled != want.Enabled {
			how := map[string]string{"O": "ENABLE", "D": "DISABLE", "R": "ENABLE REPLICA", "A": "ENABLE ALWAYS"}[want.Enabled]
			p.add("enable "+name, "ALTER EVENT TRIGGER "+quote(want.Name)+" "+how)
		}
	}
	for _, name := range sortedKeys(have, nil) {
		if slices.Contains(p.known.EventTriggers, name) {
			p.add("drop event trigger "+name, "DROP EVENT TRIGGER "+quote(name))
		}
	}
}

func quote(name string) string { return pgx.Identifier{name}.Sanitize() }

func literal(s *string) string {
	if s == nil {
		return "NULL"
	}
	return sqltext.Literal(*s)
}

func boolean(b bool) string { return strings.ToUpper(fmt.Sprint(b)) }

func deref(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func equal(a, b *string) bool { return (a == nil) == (b == nil) && deref(a) == deref(b) }

// agree reports whether two options are the same, or one of the servers does not have
// them.
func agree(a, b *bool) bool { return a == nil || b == nil || *a == *b }

func sortedKeys[V any](a, b map[string]V) []string {
	var keys []string
	for _, m := range []map[string]V{a, b} {
		for k := range m {
			keys = append(keys, k)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
