package diagnosis

import (
	"testing"

	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/site"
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

func TestASilentMemberRunsInItsOwnPod(t *testing.T) {
	reports := []*diagnosispb.Report{{Region: "r1", Examined: true, Site: DescribeSite(site.Site{Pod: "quorate-0"})}}
	got := atItsSite(&diagnosispb.Finding{Region: "r2-gateway-1", Fix: "systemctl restart quorate"}, reports).GetFix()
	if got != "kubectl delete pod quorate-gateway-1" {
		t.Error(got)
	}
}
