package diagnosis

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// settings finds the regions whose region.yaml differs from most in a setting that must be equal everywhere. Such a
// difference shows only when that region leads. A region that does not report a setting is left out for it.
func settings(reports []*diagnosispb.Report) (found []*diagnosispb.Finding) {
	all := map[string]string{}
	for _, r := range reports {
		maps.Copy(all, r.GetSettings())
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		fix := fmt.Sprintf("%s && %s # give %s the same value in every region", fixes.CorrectConfig.Text(), fixes.RestartSidecar.Text(), key)
		found = append(found, mixed(reports, "settings", "region.yaml", fix, func(r *diagnosispb.Report) string {
			value, reported := r.GetSettings()[key]
			if !reported {
				return ""
			}
			return fmt.Sprintf("%s set to %s", key, cmp.Or(value, "none"))
		})...)
	}
	return found
}
