package config

import (
	"strings"
	"testing"
)

func TestPasteDamageIsNamed(t *testing.T) {
	for text, want := range map[string]string{
		minimal + "feed:\n\tenabled: false\n":         "a tab in the indentation",
		minimal + "feed:\n  enabled:\u00a0false\n":    "a no-break space",
		minimal + "feed:\n\u00a0\u00a0enabled: false": "a no-break space",
		minimal + "\u200bfeed: {}\n":                  "an invisible character (U+200B)",
		minimal + "logging: {level: “info”}\n":        "a typographic quotation mark",
		"```yaml\n" + minimal + "```\n":               "f:1: a Markdown code fence",
	} {
		_, err := Parse("f", []byte(text))
		if err == nil {
			t.Fatalf("accepted: %q", text)
		}
		if first, _, _ := strings.Cut(err.Error(), "\n"); !strings.Contains(first, want) {
			t.Errorf("%v does not begin by naming %s", err, want)
		}
		if strings.Contains(err.Error(), "not YAML") {
			t.Errorf("%v has the parser's words beside the cause", err)
		}
	}
}

func TestBooleansOfYAML(t *testing.T) {
	for word, want := range map[string]bool{"true": true, "True": true, "TRUE": true, "false": false, "False": false, "FALSE": false} {
		c, err := Parse("f", []byte(minimal+"feed: {external_url: 'nats://127.0.0.1:4222', enabled: "+word+"}\n"))
		if err != nil || c.Feed.Enabled != want {
			t.Errorf("%s: %v, %v", word, c.Feed.Enabled, err)
		}
	}
}
