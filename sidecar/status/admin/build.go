package admin

import (
	"cmp"
	"runtime"
	"runtime/debug"
)

// nextRelease is the number of the release that this source will become. deploy/package/version.sh reads it too.
const nextRelease = "0.11.0"

// version is set by the linker in released builds.
var version string

// Build returns the version of this program. The caller fills in Protocol and Postgres.
func Build() VersionInfo {
	v := VersionInfo{Version: cmp.Or(version, nextRelease+"-dev"), Commit: "unknown", GoVersion: runtime.Version()}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return v
	}
	modified := ""
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			v.Commit = s.Value[:min(12, len(s.Value))]
		case "vcs.modified":
			if s.Value == "true" {
				modified = "+changes"
			}
		}
	}
	v.Commit += modified
	return v
}
