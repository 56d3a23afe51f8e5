package config

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestEnforcementInForce(t *testing.T) {
	const refuses = "refuses"
	for _, tc := range []struct {
		file, record string // the values of enforce_pg_hba; "-": there is no record
		upgraded     bool
		want         string
	}{
		{"", "-", false, "true"},
		{"", "", false, "true"},
		{"false", "-", false, "false"},
		{"", "-", true, refuses},
		{"", "", true, refuses},
		{"", "true", true, "true"},
		{"false", "true", true, "true"},
		{"true", "", true, "true"},
		{"true", "-", true, "true"},
		{"false", "", true, "false"},
		{"false", "-", true, "false"},
		{"", "false", true, "false"}, // paxosctl cluster set has turned it off
		{"true", "false", true, "false"},
	} {
		cfg, err := Parse("f", []byte(minimal+"tls: {insecure: true}\nenforce_pg_hba: "+tc.file))
		if err != nil {
			t.Fatal(err)
		}
		inForce := &cfg
		if tc.record != "-" {
			record, err := DecodeRecord("settings:\n  enforce_pg_hba: " + tc.record)
			if err == nil {
				record, err = DecodeRecord(record.Clone().Encode())
			}
			if err != nil {
				t.Fatal(err)
			}
			inForce = cfg.With(record)
		}
		got := fmt.Sprint(inForce.EnforcePgHBA)
		if cfg.Unstated(tc.upgraded, inForce.Record()) != nil {
			got = refuses
		}
		if got != tc.want {
			t.Errorf("%+v: got %s", tc, got)
		}
	}
}

func TestInsecureGoesAlone(t *testing.T) {
	for _, other := range []string{"allow_plain: true", "ca: /ca.crt, cert: /r1.crt, key: /r1.key"} {
		if _, err := Parse("f", []byte(minimal+"tls: {insecure: true, "+other+"}")); err == nil || !strings.Contains(err.Error(), "tls.insecure: given together") {
			t.Errorf("with %s: %v", other, err)
		}
	}
}

// The package's script cannot ask the program, and must still refuse the files that an upgraded sidecar without a record refuses.
func TestPackageJudgesAsTheSidecar(t *testing.T) {
	enforcement := []string{"", "# enforce_pg_hba: true\n", "enforce_pg_hba:\n", "enforce_pg_hba: # true\n", "stall_timeout: 20s # enforce_pg_hba: true\n",
		"enforce_pg_hba: true\n", "enforce_pg_hba: False # for now\n", "\"enforce_pg_hba\" : 'false'\n", "enforce_pg_hba:\n  true\n"}
	tls := []string{"", "tls:\n", "tls: {}\n", "# tls:\n#   cert: /r1.crt\n", "tls:\n  # insecure: true\n", "tls: {insecure: false}\n",
		"tls: {insecure: true}\n", "tls:\n\n  insecure: TRUE\n", "tls:\n  ca: /a#b/ca.crt\n  key: /r 1.key\n  cert: \"/r1.crt\"\n", "tls: {\"cert\":\"/c\",\"ca\":\"/a\",\"key\":\"/k\"}\n"}
	random := rand.New(rand.NewPCG(1, 1))
	for _, e := range enforcement {
		for _, section := range tls {
			parts := []string{minimal, e, section}
			random.Shuffle(len(parts), func(i, j int) { parts[i], parts[j] = parts[j], parts[i] })
			text := strings.Join(parts, "")
			switch random.IntN(3) {
			case 0:
				text = strings.ReplaceAll(text, "\n", "\r\n")
			case 1:
				text = strings.TrimSuffix(text, "\n")
			}
			cfg, err := Parse("f", []byte(text))
			if err != nil {
				t.Fatal(err)
			}
			want := cfg.Unstated(true, nil)
			dir := []string{"quorate", "quorate-instances/shop"}[random.IntN(2)]
			said, err := preinstall(t, dir, text, []string{"upgrade", "2"}[random.IntN(2)])
			for _, key := range []string{enforcementKey, "tls.insecure"} {
				if (err == nil) != (want == nil) || strings.Contains(said, key) != strings.Contains(fmt.Sprint(want), key) {
					t.Errorf("%q: the script ends with %v: %s\nand the sidecar with: %v", text, err, said, want)
				}
			}
		}
	}
	for _, first := range []string{"install", "1"} {
		if said, err := preinstall(t, "quorate", minimal, first); err != nil {
			t.Errorf("a first installation is refused: %s", said)
		}
	}
}

// preinstall runs the package's script on a machine that has one file, in a directory of /etc.
func preinstall(t *testing.T, dir, text, argument string) (string, error) {
	root := t.TempDir()
	dir = filepath.Join(root, "etc", dir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "region.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	script, err := os.ReadFile("../../../deploy/package/scripts/preinstall.sh") // so that go test notices an edit
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", string(script), "preinst", argument)
	cmd.Env = append(os.Environ(), "QUORATE_ROOT="+root)
	said, err := cmd.CombinedOutput()
	return string(said), err
}
