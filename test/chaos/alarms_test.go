package chaos

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
)

// differAlarm is in the line that a sidecar logs when its own comparison of the regions has proven a difference.
var differAlarm = []byte(`"msg":"the regions differ"`)

// leftoverAlarm is the alarm that is due when a server has failed for 40 s to drop a role that it has put aside.
// The feature leftovers keeps servers from dropping such roles until the round is checked.
var leftoverAlarm = regexp.MustCompile(`"what":"roles or settings \(drop role quorate_dropped_\d+\) in `)

// checkAlarms fails a run in which a sidecar has raised that alarm. Either the alarm is false, or the regions
// have differed for a while. It reads the logs, because HEALTH forgets a difference that has gone.
func (r *run) checkAlarms() {
	for _, region := range r.Names {
		log, err := os.ReadFile(filepath.Join(r.Region(region).LogDir, "quorate.log"))
		if err != nil {
			r.violate("cannot tell whether %s has raised an alarm: %v", region, err)
		}
		for line := range bytes.Lines(log) {
			if bytes.Contains(line, differAlarm) && !(r.features.has(withLeftovers) && leftoverAlarm.Match(line)) {
				r.violate("%s has raised an alarm: %s", region, bytes.TrimSpace(line))
			}
		}
	}
}
