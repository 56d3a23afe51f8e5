package main

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"quorate/sidecar/status/admin"
)

func TestTransferWaitsForAPassingState(t *testing.T) {
	for _, tc := range []struct {
		reason string
		state  string
		passes time.Duration // until the region can lead; 0: it never can
		want   time.Duration // of waiting
	}{
		{"it is demoting", "demoting", time.Second, time.Second},
		{"it is starting: the sidecar has just started", "starting", 2 * time.Second, 2 * time.Second},
		{"it is repairing", "repairing", 0, readyWithin},
		{"it is seeding: 3 % are loaded", "seeding", 0, 0},
		{"it is stopped: connect to PostgreSQL", "stopped", 0, 0},
		{"it has no voter with a database", "", 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			begun := time.Now()
			_, err := whenReady(t.Context(), func() (struct{}, error) {
				if tc.passes != 0 && time.Since(begun) >= tc.passes {
					return struct{}{}, nil
				}
				return struct{}{}, &admin.CannotLeadError{Region: "r2", Reason: tc.reason, State: tc.state}
			})
			cannot, _ := errors.AsType[*admin.CannotLeadError](err)
			if waited := time.Since(begun); waited != tc.want || (cannot == nil) != (tc.passes != 0) {
				t.Errorf("%s: waited %v, want %v; %v", tc.reason, waited, tc.want, err)
			}
		})
	}
}
