package config

import (
	"strings"
	"testing"
)

func TestKeepSessions(t *testing.T) {
	for value, want := range map[string]Keep{"": KeepSafe, "true": KeepAlways, "False": KeepOff, "always": KeepAlways, "off": KeepOff, "safe": KeepSafe} {
		c, err := Parse("region.yaml", []byte(minimal+"gateway:\n  keep_sessions: "+value+"\n"))
		if err != nil {
			t.Fatal(err)
		}
		if c.KeepsSessions() != want {
			t.Errorf("%q means %s, want %s", value, c.KeepsSessions(), want)
		}
	}
	if _, err := Parse("region.yaml", []byte(minimal+"gateway:\n  keep_sessions: on\n")); err == nil || !strings.Contains(err.Error(), "safe, always, off") {
		t.Errorf("a value that is not valid gives %v", err)
	}
}

func TestFailoverError(t *testing.T) {
	c, err := Parse("region.yaml", []byte(minimal+"gateway:\n  failover_error: connection\n"))
	if err != nil || c.Gateway.FailoverError != FailoverConnection {
		t.Errorf("connection gives %q, %v", c.Gateway.FailoverError, err)
	}
	if _, err := Parse("region.yaml", []byte(minimal+"gateway:\n  failover_error: serialization\n")); err == nil || !strings.Contains(err.Error(), "remove this line") {
		t.Errorf("a value that is not valid gives %v", err)
	}
}
