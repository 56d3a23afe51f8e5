package logins

import (
	"context"
	"crypto/hmac"
	"crypto/md5"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net"
	"os"
	"os/exec"

	"github.com/jackc/pgx/v5"

	"quorate/test/eventually"
)

// The methods of pg_hba.conf that the judge names.
const (
	scram     = "scram-sha-256"
	cleartext = "password"
	ldap      = "ldap"
	cert      = "cert"
	trust     = "trust"
)

// storage is what the server has of a role's password.
type storage int

const (
	asSCRAM storage = iota
	asMD5
	expired
	noPassword
	noRole
)

// role is one of the company's. Its method is the one that most of its lines have.
type role struct {
	name, method string
	stored       storage
	attributes   string
}

var roles = []role{
	{"staff", scram, asSCRAM, "LOGIN ROLE team"},
	{"alice", scram, asSCRAM, "LOGIN IN ROLE staff"},
	{"bob", scram, asSCRAM, "LOGIN NOINHERIT IN ROLE team"},
	{"Carol Smith", scram, asSCRAM, "LOGIN"},
	{"all", scram, asSCRAM, "LOGIN"},
	{"backup", scram, asSCRAM, "LOGIN REPLICATION"},
	{"postgres", scram, asSCRAM, ""},
	{"dora", ldap, asSCRAM, "LOGIN IN ROLE staff"}, // she has moved to the directory, and still has her former password
	{"erin", ldap, noPassword, "LOGIN"},
	{"svc", cert, noPassword, "LOGIN REPLICATION"},
	{"billing", cert, asSCRAM, "LOGIN IN ROLE team"},
	{"paul", cleartext, asSCRAM, "LOGIN"},
	{"veteran", cleartext, asMD5, "LOGIN"},
	{"leaver", scram, expired, "LOGIN"},
	{"locked", scram, asSCRAM, "NOLOGIN"},
	{"ghost", scram, noRole, ""},
}

// The places in which a role has a password. The last two are branches of the directory.
const (
	inServer   = "server"
	inPeople   = "people"
	inPartners = "partners"
)

func (r role) password(place string) string { return place + " password of " + r.name }

// verifier returns what the server stores for a password. One iteration keeps the judge's logins cheap.
func verifier(password string) string {
	salt := []byte("sixteen bytes ..")
	salted, _ := pbkdf2.Key(sha256.New, password, salt, 1, sha256.Size) // these lengths are valid
	key := func(name string) []byte {
		mac := hmac.New(sha256.New, salted)
		mac.Write([]byte(name))
		return mac.Sum(nil)
	}
	stored, encode := sha256.Sum256(key("Client Key")), base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$1:%s$%s:%s", encode(salt), encode(stored[:]), encode(key("Server Key")))
}

// createRoles creates the roles in the first region. Each server has its own superuser.
func (s *site) createRoles() {
	all := []string{"CREATE ROLE team"}
	for _, r := range roles {
		statement := "CREATE ROLE " + pgx.Identifier{r.name}.Sanitize() + " " + r.attributes
		password := " PASSWORD '" + verifier(r.password(inServer)) + "'"
		switch {
		case r.name == "postgres":
			for _, region := range s.regions {
				s.administer(region, "ALTER ROLE postgres"+password)
			}
		case r.stored == asSCRAM:
			all = append(all, statement+password)
		case r.stored == asMD5:
			all = append(all, fmt.Sprintf("%s PASSWORD 'md5%x'", statement, md5.Sum([]byte(r.password(inServer)+r.name))))
		case r.stored == expired:
			all = append(all, statement+password+" VALID UNTIL '2001-01-01'")
		case r.stored == noPassword:
			all = append(all, statement)
		}
	}
	s.administer(s.regions[0], all...)
}

// createDatabase creates a further database in the first region, which leads, and waits until every region serves it.
func (s *site) createDatabase(name string) {
	s.administer(s.regions[0], "CREATE DATABASE "+name)
	for _, r := range s.regions {
		eventually.NoError(s.t, patience, r.name+" has database "+name, func(context.Context) error {
			if out, err := s.psql(r, name, "SELECT count(*) FROM quorate.status").CombinedOutput(); err != nil || string(out) != "1\n" {
				return fmt.Errorf("%s (%v)", out, err)
			}
			return nil
		})
	}
}

// ldapOptions are ways to ask the directory: by a simple bind in either branch, by a search, and by a URL.
var ldapOptions = []string{
	`ldapserver=127.0.0.1 ldapport=3890 ldapprefix="cn=" ldapsuffix=",ou=people,dc=example"`,
	`ldapserver=127.0.0.1 ldapport=3890 ldapprefix="cn=" ldapsuffix=",ou=partners,dc=example"`,
	`ldapserver=127.0.0.1 ldapport=3890 ldapbasedn="ou=people,dc=example" ldapsearchattribute=cn`,
	`ldapurl="ldap://127.0.0.1:3890/ou=partners,dc=example?cn?sub"`,
}

// startDirectory starts slapd, in which every role has a password in each branch.
func (s *site) startDirectory() *program {
	must(s.t, os.Mkdir(s.path("directory"), 0o700))
	s.write(s.path("slapd.conf"), "include /etc/ldap/schema/core.schema\ndatabase ldif\nsuffix dc=example\ndirectory "+s.path("directory")+"\n")
	entries := "dn: dc=example\nobjectClass: dcObject\nobjectClass: organization\no: Example\ndc: example\n\n"
	for _, branch := range []string{inPeople, inPartners} {
		entries += fmt.Sprintf("dn: ou=%s,dc=example\nobjectClass: organizationalUnit\nou: %[1]s\n\n", branch)
		for _, r := range roles {
			entries += fmt.Sprintf("dn: cn=%s,ou=%s,dc=example\nobjectClass: person\ncn: %[1]s\nsn: %[1]s\nuserPassword: %[3]s\n\n", r.name, branch, r.password(branch))
		}
	}
	s.write(s.path("entries.ldif"), entries)
	s.run(exec.Command("slapd", "-T", "add", "-f", s.path("slapd.conf"), "-l", s.path("entries.ldif")))
	return s.runDirectory()
}

func (s *site) runDirectory() *program {
	directory := s.start(s.path("slapd.log"), exec.Command("slapd", "-d", "0", "-f", s.path("slapd.conf"), "-h", "ldap://127.0.0.1:3890"))
	s.awaitPort("127.0.0.1:3890")
	return directory
}

func (s *site) awaitPort(address string) {
	s.t.Helper()
	eventually.NoError(s.t, patience, address+" accepts connections", func(ctx context.Context) error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}
