package diagnosis

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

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
		fix := fmt.Sprintf("sudoedit /etc/quorate/region.yaml && systemctl restart quorate # give %s the same value in every region", key)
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
