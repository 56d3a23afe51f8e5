package main

import (
	"os"
	"strings"
	"testing"

	"quorate/sidecar/status/site"
)

// The unit of an instance has the settings of the usual one, and the paths that package site gives it.
func TestUnitsAgree(t *testing.T) {
	t.Setenv(site.RootVariable, "")
	settings := func(unit string) string {
		text, err := os.ReadFile("../../deploy/systemd/" + unit)
		if err != nil {
			t.Fatal(err)
		}
		var b strings.Builder
		for line := range strings.Lines(string(text)) {
			if !strings.HasPrefix(line, "#") {
				b.WriteString(line)
			}
		}
		return b.String()
	}
	instance := site.Site{Instance: "%i"}
	want := strings.NewReplacer(
		"Description=Quorate:", "Description=Quorate instance %i:",
		"Wants=", "AssertPathExists="+instance.ConfigFile()+"\nWants=",
		"-main.service", "-%i.service",
		"--config "+usualFile, "--instance %i",
		"%S/quorate", "%S/"+strings.TrimPrefix(instance.DataDir(), "/var/lib/"),
		"StateDirectory=quorate", "StateDirectory="+strings.TrimPrefix(instance.DataDir(), "/var/lib/"),
	).Replace(settings("quorate.service"))
	if got := settings("quorate@.service"); got != want {
		t.Errorf("quorate@.service has\n%s\nwant\n%s", got, want)
	}
}
