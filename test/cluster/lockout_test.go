package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// lockout is a reason for which a server refuses its sidecar.
type lockout struct {
	symptom string
	cause   func(region string)
	mend    func(region, fix string)
}

// TestSidecarsAreLockedOut has all servers refuse their sidecars at once, by the role, the database or pg_hba.conf.
func TestSidecarsAreLockedOut(t *testing.T) {
	c := startForLockouts(t)
	const rejection = "local all quorate reject\nhost all quorate all reject\n"
	runFix := func(_, fix string) { c.runFix(strings.Replace(fix, "ROLE NAME", "ROLE quorate", 1)) }
	c.lockOut([]lockout{
		{"not permitted to log in", func(region string) { runOn(t, c.maintenanceDSN(region), "ALTER ROLE quorate NOLOGIN") }, runFix},
		{`"postgres" is not currently accepting connections`, func(region string) {
			runOn(t, strings.Replace(c.maintenanceDSN(region), "/postgres?", "/template1?", 1), "ALTER DATABASE postgres ALLOW_CONNECTIONS false")
		}, runFix},
		{"pg_hba.conf rejects", func(region string) { c.editRules(t, region, func(rules string) string { return rejection + rules }) }, func(region, fix string) {
			advises(t, fix, "pg_hba.conf")
			c.editRules(t, region, func(rules string) string { return strings.TrimPrefix(rules, rejection) })
		}},
	})
}

// TestSidecarsPasswordsAreRefused has all servers ask for a password that their sidecars lack. Later that password expires.
func TestSidecarsPasswordsAreRefused(t *testing.T) {
	c := startForLockouts(t)
	const passwordRequired = "local all quorate scram-sha-256\nhost all quorate all scram-sha-256\n"
	// The sandbox's superuser has the password postgres. With its verifier all regions get the same salt, and stay equal.
	verifier := query[string](c, c.Leader(), "SELECT rolpassword FROM pg_authid WHERE rolname = 'postgres'")
	c.lockOut([]lockout{
		{"password authentication failed", func(region string) {
			runOn(t, c.maintenanceDSN(region), "ALTER ROLE quorate PASSWORD '"+verifier+"'")
			c.editRules(t, region, func(rules string) string { return passwordRequired + rules })
		}, func(region, fix string) {
			advises(t, fix, "postgres.dsn")
			c.editFile(c.Region(region).ConfigFile, func(settings string) string { return strings.Replace(settings, "//quorate@", "//quorate:postgres@", 1) })
			c.KillNow(region, sandbox.Sidecar)
			c.StartAgain(region)
		}},
		{"password authentication failed", func(region string) {
			runOn(t, c.maintenanceDSN(region), "ALTER ROLE quorate VALID UNTIL '2000-01-01'")
		}, func(region, fix string) {
			advises(t, fix, "VALID UNTIL")
			runOn(t, c.maintenanceDSN(region), "ALTER ROLE quorate VALID UNTIL 'infinity'")
		}},
	})
}

func startForLockouts(t *testing.T) *Cluster {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	c.Exec(c.Leader(), "CREATE TABLE written (id serial PRIMARY KEY)")
	c.AwaitEqual()
	return c
}

func (c *Cluster) editFile(path string, edit func(text string) string) {
	text, err := os.ReadFile(path)
	if err = errors.Join(err, os.WriteFile(path, []byte(edit(string(text))), 0o600)); err != nil {
		c.t.Fatal(err)
	}
}

func (c *Cluster) editRules(t *testing.T, region string, edit func(rules string) string) {
	c.editFile(filepath.Join(c.Dir, region, "postgres", "data", "pg_hba.conf"), edit)
	runOn(t, c.maintenanceDSN(region), "SELECT pg_reload_conf()")
}

func advises(t *testing.T, fix, text string) {
	t.Helper()
	if !strings.Contains(fix, text) {
		t.Errorf("the fix does not name %s: %s", text, fix)
	}
}

// lockOut causes one lockout after the other in all regions. HEALTH warns while the sessions last, and says
// why the regions have stopped after a restart. The fix that doctor prints brings the cluster back without a copy.
func (c *Cluster) lockOut(lockouts []lockout) {
	for _, lockout := range lockouts {
		for _, region := range c.Names {
			lockout.cause(region)
		}
		for _, region := range c.Names {
			c.Rarely().awaitNote(region, health.ServerAtRisk, "will stop at its next connection", lockout.symptom)
		}
		for _, region := range c.Names {
			c.KillNow(region, sandbox.Sidecar)
		}
		for _, region := range c.Names {
			c.StartAgain(region)
		}
		for _, region := range c.Names {
			c.Eventually(time.Minute, region+" names the refusal", func(ctx context.Context) error {
				if r := stateIn(c.views(ctx, admin.MainShard).of(region), region); r.Healthy || !strings.Contains(r.Health, lockout.symptom) {
					return fmt.Errorf("it is %s: %s", r.State, r.Health)
				}
				return nil
			})
			lockout.mend(region, c.fixOf(region, lockout.symptom))
		}
		c.Exec(c.Leader(), "INSERT INTO written DEFAULT VALUES")
		c.AwaitEqual()
	}
}

// runFix runs a command that doctor has printed.
func (c *Cluster) runFix(fix string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	command := exec.CommandContext(ctx, "sh", "-c", "exec "+fix)
	command.Env = append(os.Environ(), "PATH="+Binaries(c.t)+":"+os.Getenv("PATH"))
	if out, err := command.CombinedOutput(); err != nil {
		c.t.Fatalf("%s: %v\n%s", fix, err, out)
	}
}
