package archiver

import (
	"strings"
	"testing"
	"time"

	"quorate/backup"
	"quorate/sidecar/host/config"
)

func TestNoClockStopsImages(t *testing.T) {
	const every = 24 * time.Hour
	f := healthy()
	right := f.images[0].Time
	add := func(id string, dated time.Time) {
		f.images = append(f.images, backup.Image{ID: id, Time: dated, ServerVersion: 170004, Logs: f.images[0].Logs})
	}
	add("ahead", noon.AddDate(0, 1, 0))
	if f.imageDue(every, noon) == "" {
		t.Error("an image of next month keeps a new leader from taking one")
	}
	f.adopted = adoption{"ahead", noon}
	if why := f.imageDue(every, noon.Add(time.Hour)); why != "" {
		t.Errorf("a source whose clock is ahead takes images without a pause: %s", why)
	}
	if f.imageDue(every, noon.Add(every)) == "" {
		t.Error("an image of next month stops the next one")
	}
	v := f.describe(config.Default().Backup, noon)
	if len(v.Problems) != 1 || !strings.Contains(v.Problems[0].Problem, "image ahead is dated") || !v.LastImage.Equal(right) {
		t.Errorf("the last image is of %v, and the problems are %q", v.LastImage, v.Problems)
	}
	add("next", noon)
	add("last", noon)
	if v := f.describe(config.Default().Backup, noon); len(v.Problems) > 0 {
		t.Errorf("two images later: %q", v.Problems)
	}
}
