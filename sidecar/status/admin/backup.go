package admin

import (
	"time"

	"quorate/sidecar/status/health"
)

// BackupView is the state of the cluster's backups.
type BackupView struct {
	Store      string        `json:"store"`
	ClusterID  string        `json:"cluster_id"`
	Archiver   string        `json:"archiver"` // the region that writes the log; empty: none is known
	Restorable []PeriodView  `json:"restorable"`
	LagSeconds float64       `json:"lag_seconds"` // commits that are older are in the store
	Images     int           `json:"images"`
	ImageBytes int64         `json:"image_bytes"`
	LastImage  *time.Time    `json:"last_image"`        // null: there is none
	Imaging    string        `json:"imaging,omitempty"` // the region that is storing an image
	Breaks     []string      `json:"breaks"`            // gaps and holes after the oldest image
	OpenBreaks int           `json:"open_breaks"`       // those of them that no image has followed yet
	Verified   *time.Time    `json:"verified"`          // when a restore was last verified; null: never
	Problems   []ProblemView `json:"problems"`
}

// PeriodView is a period of time.
type PeriodView struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// ProblemView is a problem, and the command that fixes it or shows more.
type ProblemView struct {
	Problem string `json:"problem"`
	Fix     string `json:"fix"`
	// Section is for the HEALTH of the region that has found the problem, and is not sent.
	Section health.Section `json:"-"`
}
