package archiver

import (
	"slices"
	"time"

	"quorate/backup"
)

// facts is what the leader knows about the backups. Its decisions and its status follow from these alone.
type facts struct {
	archiver string // the region

	head     *backup.LogObject // nil: the log is empty, not read yet, or of another history
	skipped  []backup.Problem  // unusable objects of the log
	caughtUp time.Time         // every commit acknowledged before is in the store
	logErr   error

	surveyed  time.Time // when the next three were read; zero: they must be read
	images    []backup.Image
	unusable  []backup.Problem // manifests and notes
	notes     backup.Notes
	recorded  []backup.Break // since then
	otherKeys bool           // the newest image is for other recipients than this region's

	regions      map[string]regionFacts // that have answered, and this one
	imaging      string                 // the region that is storing an image
	adopted      adoption               // the last image of this term
	imageErr     error
	imageFailing time.Time // since when
	expiryErr    error
}

// adoption is an image whose age the leader knows without any wall clock.
type adoption struct {
	id    string
	begun time.Time // with a monotonic reading
}

type regionFacts struct {
	major       uint32 // of PostgreSQL; 0: not known
	takesWrites bool
	settings    string // see sharedSettings; empty: not known
}

// breaksAhead returns the breaks that a restore from an image would meet.
func (f *facts) breaksAhead(img *backup.Image) (ahead []backup.Break) {
	for _, b := range slices.Concat(f.notes.Breaks, f.recorded) {
		if img.Meets(b) && !slices.ContainsFunc(ahead, func(c backup.Break) bool { return sameSlots(b, c) }) {
			ahead = append(ahead, b)
		}
	}
	return ahead
}

func sameSlots(a, b backup.Break) bool {
	return a.Group == b.Group && a.After == b.After && a.Last == b.Last
}

// newest returns the last image by position; nil if there is none.
func (f *facts) newest() *backup.Image {
	if len(f.images) == 0 {
		return nil
	}
	return &f.images[len(f.images)-1]
}

// imageDue says why an image is needed; empty: none is.
func (f *facts) imageDue(every time.Duration, now time.Time) string {
	switch newest := f.newest(); {
	case newest == nil:
		return "there is no image"
	case len(f.breaksAhead(newest)) > 0:
		return f.breaksAhead(newest)[0].String()
	case f.regions[f.archiver].major > newest.ServerVersion/10000: // its DDL may not run on the older version
		return "the leader has a newer major version of PostgreSQL than the last image"
	case f.otherKeys:
		return "backup.recipients has changed"
	case slices.ContainsFunc(f.images, func(img backup.Image) bool { return img.ID == f.adopted.id && img.ID != "" }):
		if now.Sub(f.adopted.begun) >= every {
			return "backup.image_every has passed"
		}
	case backup.Later(newest.Time, now):
		return "the last image is dated after the present"
	case now.Sub(newest.Time) >= every:
		return "backup.image_every has passed"
	}
	return ""
}

// lastImageTime returns when the newest image was taken that is not dated after the present; nil if there is none.
func (f *facts) lastImageTime(now time.Time) (last *time.Time) {
	for i := range f.images {
		if taken := f.images[i].Taken(); !backup.Later(taken, now) {
			last = &taken
		}
	}
	return last
}

// differs reports whether a region's section backup is known to be unlike the archiver's.
func differs(regions map[string]regionFacts, region, archiver string) bool {
	own, other := regions[archiver].settings, regions[region].settings
	return own != "" && other != "" && own != other
}

// isNews reports whether a hole needs a note: it has none, and lies ahead of some image.
func (f *facts) isNews(hole backup.Break) bool {
	if len(f.images) == 0 {
		return false
	}
	oldest := &f.images[0]
	return hole.Ahead(oldest.Cut()) && !slices.ContainsFunc(f.breaksAhead(oldest), func(b backup.Break) bool { return sameSlots(b, hole) })
}
