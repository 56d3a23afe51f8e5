package config

import (
	"strings"
	"testing"
)

const recipient = "age10geqwhuf08d6vgj2qecz4apj3p3hxxtrdn994c0sssq39anxefwqnqq5r6"

func TestBackupFaults(t *testing.T) {
	for section, want := range map[string]string{
		"{store: /b, plain: true, keep: 0s}": "",
		"{store: /b}":                        "backup.recipients: missing",
		"{store: /b, plain: true, recipients: [" + recipient + "]}": "backup.plain: contradicts",
		"{store: /b, recipients: [AGE-SECRET-KEY-1SECRET]}":         "backup.recipients: key 1 is not a public key",
		"{recipients: [" + recipient + "]}":                         "backup.store: missing",
		"{store: b, plain: true}":                                   "backup.store: ",
		"{store: 's3://key:SECRET@backups', plain: true}":           "backup.store: write the store as",
		"{store: /b, plain: true, log_every: 0s}":                   "backup.log_every: ",
	} {
		_, err := Parse("f", []byte(minimal+"backup: "+section+"\n"))
		if (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET")) {
			t.Errorf("%s: %v, want %q", section, err, want)
		}
	}
}
