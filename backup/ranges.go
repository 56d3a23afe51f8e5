package backup

import (
	"slices"
	"time"
)

// Range is a period to any moment of which the database can be restored.
type Range struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

// Ranges returns the periods that can be restored, oldest first. Each image reaches up to the first
// break ahead of it, or else to the time up to which the log is complete.
func Ranges(images []Image, breaks []Break, complete time.Time) (ranges []Range) {
	images = slices.SortedStableFunc(slices.Values(images), func(a, b Image) int { return a.Time.Compare(b.Time) })
	for i := range images {
		r := Range{From: images[i].Time, To: complete}
		for _, b := range breaks {
			if images[i].Meets(b) && b.Time.Before(r.To) {
				r.To = b.Time
			}
		}
		switch last := len(ranges) - 1; {
		case r.To.Before(r.From):
		case last < 0 || r.From.After(ranges[last].To):
			ranges = append(ranges, r)
		case r.To.After(ranges[last].To):
			ranges[last].To = r.To
		}
	}
	return ranges
}

// FormatTime writes a time for operators.
func FormatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }
