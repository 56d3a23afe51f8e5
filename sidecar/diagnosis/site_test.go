package diagnosis

import (
	"testing"

	"quorate/sidecar/diagnosis/diagnosispb"
	"quorate/sidecar/site"
)

func TestFixesAreForTheSiteOfTheirRegion(t *testing.T) {
	reports := []*diagnosispb.Report{
		Unexamined("silent", nil),
		{Region: "named", Examined: true, Site: DescribeSite(site.Site{Instance: "shop", PostgresPort: 5433})},
		{Region: "usual", Examined: true},
	}
	const fix = "systemctl restart quorate; psql -d app"
	for region, want := range map[string]string{
		"named":  "systemctl restart quorate@shop; psql -p 5433 -d app",
		"silent": "systemctl restart quorate@shop; psql -p PORT -d app",
		"usual":  fix,
	} {
		if got := atItsSite(&diagnosispb.Finding{Region: region, Fix: fix}, reports).GetFix(); got != want {
			t.Errorf("%s: got %q, want %q", region, got, want)
		}
	}
}
