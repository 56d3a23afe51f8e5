package cluster

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
	"quorate/test/skip"
)

// setBackup changes keys of the section backup in a region's file.
func (a *Archived) setBackup(region string, keys map[string]any) {
	a.t.Helper()
	file := a.Region(region).ConfigFile
	var settings map[string]any
	text, err := os.ReadFile(file)
	if err == nil {
		err = yaml.Unmarshal(text, &settings)
	}
	if err == nil {
		maps.Copy(settings["backup"].(map[string]any), keys)
		text, err = yaml.Marshal(settings)
	}
	if err == nil {
		err = os.WriteFile(file, text, 0o644)
	}
	if err != nil {
		a.t.Fatal(err)
	}
}

// files returns the objects of a directory store whose names match a pattern.
func (a *Archived) files(pattern string) []string {
	a.t.Helper()
	found, err := filepath.Glob(filepath.Join(a.source.From, "*", pattern))
	if err != nil || len(found) == 0 {
		a.t.Fatalf("the store has no %s: %v", pattern, err)
	}
	return found
}

// rot flips a bit of a file. A second call mends it.
func rot(t testing.TB, file string) {
	t.Helper()
	content, err := os.ReadFile(file)
	if err == nil {
		content[len(content)-1] ^= 1
		err = os.WriteFile(file, content, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestBackupsGoOn follows one archive in a directory through the life of a cluster.
func TestBackupsGoOn(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	a := StartArchived(t, "", nil)
	a.Step(t, "killed leaders and transfers leave no trace", func(t *testing.T, a *Archived) {
		first, killed := a.Images()[0], a.Leader()
		a.AllowCopy(killed) // Its repair may meet the fold that follows, and then gives up.
		a.KillNow(killed, sandbox.Both)
		a.AwaitProgress()
		a.Backup(true)
		a.StartAgain(killed)
		a.Command("shard", "fold", "eu")
		a.AwaitProgress()
		a.Command("shard", "unfold", "eu")
		a.HandOver(killed)
		a.AwaitProgress()
		a.RequireRestorable(first)
		v := a.AwaitBackups("a new archiver", func(v admin.BackupView) bool { return v.Archiver == killed })
		if len(v.Restorable) != 1 || !v.Restorable[0].From.Equal(first.Time) || v.Images < 2 || len(v.Problems) > 0 {
			t.Errorf("after image %s: %+v", first.ID, v)
		}
		a.ctl("backup", "verify")
	})
	a.Step(t, "a new region is seeded from the store", testSeedFromStore)
	a.Step(t, "a damaged image leaves seeding to the regions", testSeedDespiteStore)
	a.Step(t, "damaged and foreign objects are reported", func(t *testing.T, a *Archived) {
		manifest, log := a.files("images/*/manifest")[0], a.files("log/*")[0]
		stranger := filepath.Join(filepath.Dir(log), "99999999999999999999-stranger")
		if err := os.WriteFile(stranger, []byte("not an object"), 0o600); err != nil {
			t.Fatal(err)
		}
		rot(t, manifest)
		rot(t, log)
		a.HandOver(a.other(a.Leader())) // which must not take the stranger for the end of the log
		a.AwaitProblem(filepath.Base(filepath.Dir(manifest)))
		a.AwaitProblem("stranger")
		a.Backup(false)
		a.refuses(filepath.Base(log), "backup", "verify")
		rot(t, manifest)
		if err := os.Remove(stranger); err != nil {
			t.Fatal(err)
		}
	})
	a.Step(t, "old backups expire", func(t *testing.T, a *Archived) {
		old, firstLog := a.Images(), a.files("log/*")[0]
		for i, region := range append(a.Others(a.Leader()), a.Leader()) {
			a.setBackup(region, map[string]any{"keep": "3s", "image_every": "5s"})
			a.KillNow(region, sandbox.Sidecar)
			a.StartAgain(region)
			if i == 0 {
				a.AwaitProblem("region " + region + " has keep 3s")
			}
		}
		a.AwaitBackups("only new images and their log", func(v admin.BackupView) bool {
			_, gone := os.Stat(firstLog)
			return gone != nil && len(v.Problems) == 0 && len(v.Restorable) == 1 && v.Restorable[0].From.After(old[len(old)-1].Time)
		})
		a.ctl("backup", "verify") // while objects expire every few seconds
	})
}

// replaceMachine gives a region a new machine, which has the key of the backups.
func (a *Archived) replaceMachine(region string) {
	a.t.Helper()
	a.Do("wipe "+region, func(ctx context.Context) error { return a.Wipe(ctx, region) })
	a.setBackup(region, map[string]any{"identity_file": a.source.IdentityFile})
	a.StartAgain(region)
}

func (a *Archived) imagesServed(regions ...string) (n int) {
	for _, region := range regions {
		n += a.logged(region, "sending an image to another region")
	}
	return n
}

func testSeedFromStore(t *testing.T, a *Archived) {
	leader := a.Leader()
	region := a.other(leader)
	a.Exec(leader, "CREATE ROLE dropped LOGIN", "CREATE ROLE renamed", "CREATE TABLE audit (id serial PRIMARY KEY, tag text)",
		"CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.audit (tag) VALUES (tg_tag); END'")
	a.Backup(true)
	// Only the archived log has all this.
	a.Exec(leader, "DROP ROLE dropped", "ALTER ROLE renamed RENAME TO clerk", "CREATE ROLE newcomer LOGIN PASSWORD 'secret'",
		"CREATE TYPE mood AS ENUM ('fine')", "CREATE TABLE moods (id serial PRIMARY KEY, m mood)", "INSERT INTO moods (m) VALUES ('fine')",
		"CREATE SCHEMA us", "CREATE TABLE us.t (id int PRIMARY KEY)")
	a.Command("shard", "create", "us", "--schema", "us", "--leader", leader)
	a.Command("shard", "fold", "eu")
	a.AwaitProgress()
	a.Command("shard", "unfold", "eu")
	a.Exec(leader, "CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION audit()", "ALTER EVENT TRIGGER audit ENABLE ALWAYS")
	served := a.imagesServed(a.Others(region)...)
	if served == 0 {
		t.Fatal("the logs do not show the images that regions have served")
	}

	a.replaceMachine(region)
	a.Eventually(time.Minute, "the beginning of the load", func(ctx context.Context) error {
		_, err := queryIn[int](ctx, a.maintenanceDSN(region), "SELECT 1 FROM pg_roles WHERE rolname IN ('renamed', 'clerk')")
		return err
	})
	a.KillNow(region, sandbox.Sidecar)
	a.StartAgain(region)
	a.Quietly(func() {
		a.AwaitEqual()
		a.Exec(a.Leader(), "DROP EVENT TRIGGER audit")
		a.Do("compare the regions", func(ctx context.Context) error { return a.Differences(ctx, 30*time.Second) })
	})
	if a.logged(region, "image loaded from the backup store") == 0 || a.imagesServed(a.Others(region)...) != served {
		t.Fatal("another region has served an image")
	}
	const oid = "SELECT 'mood'::regtype::oid::bigint"
	if got, want := query[int64](a.Cluster, region, oid), query[int64](a.Cluster, leader, oid); got != want {
		t.Errorf("a type has OID %d, and %d on the leader", got, want)
	}
	a.HandOver(region)
	a.Command("shard", "set", "us", "--leader", region)
	a.Exec(region, "INSERT INTO moods (m) VALUES ('fine')")
	a.Eventually(time.Minute, "a write in the shard that the image lacked", func(ctx context.Context) error {
		_, err := queryIn[int](ctx, a.DSN(region), "INSERT INTO us.t VALUES (1) ON CONFLICT (id) DO UPDATE SET id = 1 RETURNING id")
		return err
	})
}

func testSeedDespiteStore(t *testing.T, a *Archived) {
	leader := a.Leader()
	region := a.other(leader)
	for _, image := range a.Images() {
		part := a.files(fmt.Sprintf("images/%s/part-%d", image.ID, len(image.Parts)-1))[0]
		rot(t, part)
		defer rot(t, part)
	}
	a.replaceMachine(region)
	a.Quietly(func() {
		a.AwaitEqual()
		a.Do("compare the regions", func(ctx context.Context) error { return a.Differences(ctx, 30*time.Second) })
		for _, appender := range a.appenders {
			appender.Check(t)
		}
	})
	a.awaitVotes()
	if a.logged(region, "cannot seed from the backup store") == 0 {
		t.Error("the log does not say why the store was not used")
	}
	if query[bool](a.Cluster, region, "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = 'dropped')") {
		t.Error("a role that only the damaged image has was left on the server")
	}
}
