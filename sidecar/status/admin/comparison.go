package admin

import "time"

// Comparison is what the sidecars have found by comparing the regions. Its JSON field names are stable.
type Comparison struct {
	EqualAt time.Time `json:"equal_at,omitzero"` // when the last pass began that found everything equal
	Differ  bool      `json:"differ"`
	Note    string    `json:"note,omitempty"` // what differs, what was not compared, or how far the pass is
}

func (c Comparison) String() string {
	text := "the regions have not been compared in full yet"
	if !c.EqualAt.IsZero() {
		text = "everything was last found equal on " + c.EqualAt.UTC().Format(time.DateTime) + " UTC"
	} else if c.Differ {
		text = "a difference was found"
	}
	if c.Note != "" {
		text += "; " + c.Note
	}
	return text
}

// EqualAtNanoseconds is EqualAt as messages have it.
func (c Comparison) EqualAtNanoseconds() int64 {
	if c.EqualAt.IsZero() {
		return 0
	}
	return c.EqualAt.UnixNano()
}

// ComparisonOf reads a Comparison from the message about a region.
func ComparisonOf(m interface {
	GetEqualAtNs() int64
	GetRegionsDiffer() bool
	GetComparison() string
}) Comparison {
	c := Comparison{Differ: m.GetRegionsDiffer(), Note: m.GetComparison()}
	if at := m.GetEqualAtNs(); at != 0 {
		c.EqualAt = time.Unix(0, at).UTC()
	}
	return c
}

// Comparison returns that of the leader, which compares the regions, or else the answering region's copy.
func (s ClusterStatus) Comparison() Comparison {
	for _, r := range s.Regions {
		if r.Name == s.Leader && r.Reachable {
			return r.Comparison
		}
	}
	return s.Own().Comparison
}
