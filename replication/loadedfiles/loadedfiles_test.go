package loadedfiles

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// TestTheRecordNamesWhatWasLoaded draws edits, touches, reloads and looks. No edit brings an earlier content back.
func TestTheRecordNamesWhatWasLoaded(t *testing.T) {
	known := 0
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		now := time.Unix(1e9, 0)
		file := File{Path: "pg_hba.conf", Digest: "first", Changed: now}
		loaded, loadedAt := file.Digest, now
		var record Record
		for step := range 50 {
			now = now.Add(time.Second)
			switch random.IntN(6) {
			case 0:
				file.Digest, file.Changed = fmt.Sprint(step), now
			case 1:
				file.Changed = now
			case 2:
				loaded, loadedAt = file.Digest, now
			case 3: // a link is pointed at an old file, at a time when the sidecar has seen the last reload
				if record.At.After(loadedAt) {
					file.Digest, file.Changed = fmt.Sprint(step), time.Unix(1, 0)
					record, _ = record.Next(now, loadedAt, []File{file})
				}
			default:
				before, wasKnown := record, record.Digests[file.Path] != ""
				var reloaded bool
				record, reloaded = record.Next(now, loadedAt, []File{file})
				if mustKnow := wasKnown && !reloaded || reloaded && (before.Seen[file.Path].Digest == file.Digest || !file.Changed.After(loadedAt)); mustKnow && record.Digests[file.Path] == "" {
					t.Fatalf("seed %d, step %d: the record does not know what was loaded", seed, step)
				}
			}
			if digest := record.Digests[file.Path]; digest != "" && record.At.After(loadedAt) {
				if known++; digest != loaded {
					t.Fatalf("seed %d, step %d: the record has %q, and the server %q", seed, step, digest, loaded)
				}
			}
		}
	}
	if known < 1000 {
		t.Errorf("the record knew the file only %d times", known)
	}
}
