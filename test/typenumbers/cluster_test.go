package typenumbers

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/test/cluster"
)

// paxosctl doctor names the regions in which a type has another number, and its advice gives them
// the leader's.
func TestDoctorNamesOtherNumbers(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3})
	leader := c.Leader()
	paxosctl := func(args ...string) *exec.Cmd {
		return exec.Command(filepath.Join(cluster.Binaries(t), "paxosctl"), append(args, "--dir", c.Dir)...)
	}
	awaitNamed := func(want []string) {
		t.Helper()
		c.Eventually(2*time.Minute, fmt.Sprint("doctor to name ", want), func(context.Context) error {
			out, _ := paxosctl("doctor", "-o", "json").Output() // findings are a failure
			var report struct {
				Findings []struct{ Region, Check, Problem string }
			}
			if err := json.Unmarshal(out, &report); err != nil {
				return err
			}
			var named []string
			for _, f := range report.Findings {
				if f.Check == "type_oids" && strings.HasSuffix(f.Problem, ": public.old") {
					named = append(named, f.Region)
				} else if f.Check == "type_oids" || f.Check == "health" || f.Check == "postgres" { // the last two: it is being seeded
					return fmt.Errorf("%s: %s", f.Region, f.Problem)
				}
			}
			if !slices.Equal(named, want) {
				return fmt.Errorf("it names %v", named)
			}
			return nil
		})
	}

	c.Exec(leader, "CREATE TYPE pg_temp.here AS ENUM ('takes', 'numbers')",
		"CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE t (id int PRIMARY KEY, m mood[]); INSERT INTO t VALUES (1, '{sad}')",
		// The shell that this commits keeps each region's own number, like a type from before log level 6.
		"CREATE FUNCTION old_in(cstring) RETURNS old LANGUAGE internal STRICT AS 'int4in'")
	c.AwaitEqual()
	followers := c.Others(leader)
	for i, region := range followers {
		awaitNamed(followers[i:])
		c.AllowCopy(region)
		if out, err := paxosctl("replay", "seed", "--region", region).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	awaitNamed(nil)
	c.Exec(leader, "CREATE DOMAIN later AS mood", "INSERT INTO t VALUES (2, '{sad}')")
	c.AwaitEqual()
	for _, region := range followers {
		same(t, "types of "+region, numbers(t, c.Connect(region)), numbers(t, c.Connect(leader)))
	}
}
