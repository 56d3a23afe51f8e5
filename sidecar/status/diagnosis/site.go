package diagnosis

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/site"
)

// DescribeSite returns a site as a report carries it.
func DescribeSite(s site.Site) *diagnosispb.Site {
	return &diagnosispb.Site{Instance: s.Instance, PostgresPort: uint32(s.PostgresPort), Pod: s.Pod}
}

// siteOf returns where a region runs. One that has not answered is taken to run as the first that has.
func siteOf(region string, reports []*diagnosispb.Report) site.Site {
	i := slices.IndexFunc(reports, func(r *diagnosispb.Report) bool { return r.GetExamined() && r.GetRegion() == region })
	own := i >= 0
	if !own {
		if i = slices.IndexFunc(reports, (*diagnosispb.Report).GetExamined); i < 0 {
			return site.Site{}
		}
	}
	described := reports[i].GetSite()
	s := site.Site{Instance: described.GetInstance(), Pod: described.GetPod()}
	if own {
		s.PostgresPort = uint16(described.GetPostgresPort())
	} else if s.Pod != "" {
		s.Pod = site.PodOf(region)
	}
	if s.Validate() != nil { // the name becomes part of a command
		return site.Site{}
	}
	return s
}

// atItsSite returns a finding whose commands are those for the machine of its region.
func atItsSite(f *diagnosispb.Finding, reports []*diagnosispb.Report) *diagnosispb.Finding {
	s := siteOf(f.GetRegion(), reports)
	f = proto.CloneOf(f)
	f.Problem, f.Fix = s.Rewrite(f.Problem), s.Rewrite(f.Fix)
	return f
}
