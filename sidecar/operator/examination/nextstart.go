package examination

import (
	"fmt"
	"strings"

	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/credentials"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/diagnosis"
)

// nextStart finds what would keep the sidecar from starting again. It runs on what it has read at its start, so it does not notice.
func (e *examination) nextStart(cfg *config.Config) {
	const check = "next_start"
	switch path, keys, err := cfg.Edited(func(file config.Config) error { return cluster.RequireStated(file, cfg.Record()) }); {
	case err != nil:
		e.add(diagnosis.SeverityWarning, check, "the sidecar cannot start again: "+strings.ReplaceAll(err.Error(), "\n", "; "), fixes.CorrectConfig.Text())
	case len(keys) > 0:
		e.add(diagnosis.SeverityWarning, check, fmt.Sprintf("%s has edits that the sidecar has not tried yet: %s", path, strings.Join(keys, ", ")),
			fixes.RestartSidecar.Text()+" # in one region after the other, while all others are well")
	}
	if !cfg.TLS.Enabled() {
		return
	}
	if _, err := credentials.Open(credentials.Files{CA: cfg.TLS.CA, Cert: cfg.TLS.Cert, Key: cfg.TLS.Key}); err != nil {
		e.add(diagnosis.SeverityWarning, check, "the sidecar cannot start again: "+err.Error(), "ls -l "+cfg.TLS.Key)
	}
}
