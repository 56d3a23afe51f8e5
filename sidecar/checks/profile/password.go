package profile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/durable"
	"quorate/replication/globals"
	"quorate/sidecar/checks/profile/profilepb"
	"quorate/sidecar/status/health"
)

// Every verifier has its own salt, so two different verifiers may be of one password. What a sidecar can know
// is that its verifier has changed. The changes of a cluster are counted in rounds: a region that changes its
// password joins the newest round if it has missed that, and otherwise begins the next one.

// passwordName stands for the password in postgres.intended_differences.
const passwordName = globals.SuperuserPassword

// passwordFile is in data_dir.
const passwordFile = "superuser.json"

// sighting is the last verifier that the sidecar has seen.
type sighting struct {
	Server  string `json:"server"` // its system identifier
	Digest  []byte `json:"digest"`
	Round   uint32 `json:"round"`
	SinceNS int64  `json:"since_ns"`
}

func (s sighting) password() *profilepb.Password {
	return &profilepb.Password{Digest: s.Digest, Round: s.Round, SinceNs: s.SinceNS}
}

// next returns the sighting after a look at a server. digest is not empty.
func (s sighting) next(server string, digest []byte, now time.Time, others []*profilepb.Password) sighting {
	if s.Server == server && bytes.Equal(s.Digest, digest) {
		return s
	}
	next, late := sighting{Server: server, Digest: digest, SinceNS: now.UnixNano()}, false
	var newest uint32
	for _, other := range others {
		if bytes.Equal(other.GetDigest(), digest) { // it was copied from there
			next.Round, next.SinceNS = other.GetRound(), other.GetSinceNs()
			return next
		}
		newest, late = max(newest, other.GetRound()), late || missed(s.password(), other)
	}
	switch {
	case s.Server != server: // a first password is no change
	case late:
		next.Round = newest
	default:
		next.Round = max(newest, s.Round) + 1
	}
	return next
}

// missed reports whether another server's password was changed, and this one's was not. Changes from before a
// server got its first password do not count.
func missed(this, other *profilepb.Password) bool {
	return !bytes.Equal(this.GetDigest(), other.GetDigest()) && other.GetRound() > this.GetRound() &&
		(this.GetRound() > 0 || other.GetSinceNs() > this.GetSinceNs())
}

func loadSighting(path string) (s sighting, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	if err != nil {
		return sighting{}, fmt.Errorf("read %s: %w", path, err)
	}
	return s, nil
}

func (s sighting) save(path string) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return durable.WriteBytes(path, text)
}

// ownRole returns the role whose password the server keeps for the sidecar's sake. There is none if that logs in as the
// superuser, and needs no password.
func (k *Keeper) ownRole(m mark) string {
	if m.sidecarRole == m.superuser && !k.cfg.Server.NeedsPasswordOf(m.superuser) {
		return ""
	}
	return m.sidecarRole
}

// keepsPassword reports whether a region would not take the leader's new password of a role.
func keepsPassword(p *profilepb.Profile, role string) bool {
	return role == p.GetSidecarRole() || role == p.GetSuperuser() && comparison{here: p}.intended(passwordName)
}

// comparePasswords reports a password that only one of the two servers has, or has changed.
func (c comparison) comparePasswords() health.Problem {
	here, there := c.here.GetPassword(), c.there.GetPassword()
	changed := func(p *profilepb.Password) string {
		return "was changed at " + time.Unix(0, p.GetSinceNs()).UTC().Format(time.DateTime) + " UTC"
	}
	var how string
	from, to := c.leader, c.region
	switch has, leaderHas := len(here.GetDigest()) > 0, len(there.GetDigest()) > 0; {
	case c.intended(passwordName) || !has && !leaderHas:
		return health.Problem{}
	case !has:
		how = "is not set here and is set there"
	case !leaderHas:
		how, from, to = "is set here and is not set there", to, from
	case missed(here, there):
		how = changed(there) + " there and not here"
		if c.here.GetSidecarRole() == c.here.GetSuperuser() {
			how += ", because this region's sidecar logs in with it"
		}
	case missed(there, here):
		how, from, to = changed(here)+" here and not there", to, from
	default:
		return health.Problem{}
	}
	role := pgx.Identifier{c.here.GetSuperuser()}.Sanitize()
	return health.Of(fmt.Sprintf("the password of the superuser %s differs from that of the leader %s: it %s: set it in every region, or list %s in %s",
		c.here.GetSuperuser(), c.leader, how, passwordName, intendedKey),
		fmt.Sprintf("BEGIN READ WRITE; ALTER ROLE %s PASSWORD 'VERIFIER'; COMMIT; -- in region %s, with the result of this query in region %s: "+
			"SELECT rolpassword FROM pg_authid WHERE oid = 10", role, to, from))
}
