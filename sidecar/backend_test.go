package sidecar

import (
	"testing"

	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
)

// Before the sidecar knows what it waits for, its HEALTH is not empty.
func TestHealthOfASidecarThatStarts(t *testing.T) {
	cfg := &config.Config{Region: "r1"}
	s, err := (&backend{cfg: cfg, regions: cluster.NewRegions(cfg, nil)}).Status(t.Context(), false)
	if err != nil || s.Own().Health != "the sidecar has just started" {
		t.Errorf("%+v, %v", s.Own(), err)
	}
}
