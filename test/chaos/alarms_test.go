package chaos

import (
	"bytes"
	"os"
	"path/filepath"
)

// differAlarm is in the line that a sidecar logs when its own comparison of the regions has proven a difference.
var differAlarm = []byte(`"msg":"the regions differ"`)

// checkAlarms fails a run in which a sidecar has raised that alarm. Either the alarm is false, or the regions
// have differed for a while. It reads the logs, because HEALTH forgets a difference that has gone.
func (r *run) checkAlarms() {
	for _, region := range r.Names {
		log, err := os.ReadFile(filepath.Join(r.Region(region).LogDir, "quorate.log"))
		if err != nil {
			r.violate("cannot tell whether %s has raised an alarm: %v", region, err)
		}
		for line := range bytes.Lines(log) {
			if bytes.Contains(line, differAlarm) {
				r.violate("%s has raised an alarm: %s", region, bytes.TrimSpace(line))
			}
		}
	}
}
