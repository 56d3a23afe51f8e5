package cluster

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// Alerts and dashboard may only name metrics that running sidecars export, because an
// alert with a wrong name never fires.
func TestMonitoringNamesWhatIsExported(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Backup: true})
	c.Exec(c.Leader(), "CREATE TABLE t (id int PRIMARY KEY)")
	exported := map[string]bool{}
	for _, r := range c.desc.Regions {
		for line := range strings.Lines(MetricsAt(t, r.Address("probes"))) {
			if name := regexp.MustCompile(`^quorate_\w+`).FindString(line); name != "" {
				exported[name] = true
			}
		}
	}
	for _, file := range []string{"../../deploy/prometheus/quorate.rules.yml", "../../deploy/grafana/quorate.json"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		names := regexp.MustCompile(`quorate_\w+`).FindAllString(string(text), -1)
		if len(names) < 10 {
			t.Errorf("%s names only %v", file, names)
		}
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			if !exported[name] {
				t.Errorf("%s names %s, which no sidecar exports", file, name)
			}
		}
	}
	t.Run("trace", func(t *testing.T) { testTrace(t, c) })
	t.Run("doctor", func(t *testing.T) { testDoctor(t, c) })
}

// The runbook section that an alert names begins with the command to type.
func TestRunbookOfEachAlertBeginsWithACommand(t *testing.T) {
	text, err := os.ReadFile("../../deploy/prometheus/quorate.rules.yml")
	if err != nil {
		t.Fatal(err)
	}
	var rules struct {
		Groups []struct {
			Rules []struct {
				Alert       string
				Annotations struct{ Runbook string }
			}
		}
	}
	if err := yaml.Unmarshal(text, &rules); err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("../../docs/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	begins := map[string]string{} // the beginning of each section, by its anchor
	for _, section := range strings.Split(string(page), "\n### ")[1:] {
		heading, rest, _ := strings.Cut(section, "\n")
		begins[strings.ReplaceAll(strings.ToLower(heading), " ", "-")] = strings.TrimSpace(rest)
	}
	if len(rules.Groups) != 1 || len(rules.Groups[0].Rules) == 0 {
		t.Fatal("no alerts were read")
	}
	for _, rule := range rules.Groups[0].Rules {
		anchor, found := strings.CutPrefix(rule.Annotations.Runbook, "docs/troubleshooting.md#")
		if !found || !strings.HasPrefix(begins[anchor], "```") {
			t.Errorf("%s: the section %q does not begin with a command: %.60q", rule.Alert, rule.Annotations.Runbook, begins[anchor])
		}
	}
}
