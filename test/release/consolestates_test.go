package release

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/operator/console"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/test/browser"
	"quorate/tracing/recent"
)

// openSurvivorsConsole opens the console of r3, which is the only one of three regions that runs.
func openSurvivorsConsole(t *testing.T, viewer console.Viewer, role func() string) *browser.Page {
	postgrestest.SkipIfShort(t)
	mux := http.NewServeMux()
	mux.Handle(console.Path+"api/viewer", viewer)
	mux.Handle(console.Path, console.New(console.Config{
		Region: "r3", Regions: func() []string { return nil },
		Status: func(context.Context, bool) (admin.ClusterStatus, error) {
			return admin.ClusterStatus{Cluster: "main", Region: "r3", Voters: 3, Phase1: 2, Phase2: 2, Regions: []admin.RegionStatus{
				{Name: "r1", Kind: "voter"},
				{Name: "r2", Kind: "voter"},
				{Name: "r3", Kind: "voter", Reachable: true, Role: role(), State: admin.StateFollowing},
			}}, nil
		},
		Shards:  answer[adminpb.ShardListRequest](&adminpb.ShardListResponse{}),
		Examine: answer[diagnosispb.ExamineRequest](&diagnosispb.ExamineReply{}),
		Backups: answer[archiverpb.StatusRequest](&archiverpb.StatusReply{}),
		Slots:   answer[slotspb.ListRequest](&slotspb.ListReply{}),
		Commits: func() map[string]*recent.Commits { return nil },
	}).Handler())
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	page := browser.Start(t)
	page.Open(server.URL + console.Path)
	return page
}

// A region without a majority stands for election again and again. That does not outdate the findings.
func TestConsoleKeepsFindingsDuringFutileElections(t *testing.T) {
	var role atomic.Value
	role.Store(admin.RoleFollower)
	page := openSurvivorsConsole(t, console.Viewer{Program: "paxosctl"}, func() string { return role.Load().(string) })
	page.AwaitText("#findings", "the majority is lost")
	page.Eval(`window.doubts = new Set();
new MutationObserver(() => {
	const said = document.getElementById('findings').textContent;
	if (!said.includes('the majority is lost') || said.includes('Examining')) doubts.add(said);
}).observe(document.body, {subtree: true, childList: true})`)
	for _, next := range []string{admin.RoleCandidate, admin.RoleFollower} {
		role.Store(next)
		page.Await(browser.Text("#regions [data-name=r3] td:nth-child(2)"), next)
	}
	if doubts := page.Eval("[...doubts].join()"); doubts != "" {
		t.Errorf("the findings said: %s", doubts)
	}
}

func TestConsoleGivesSandboxCommandsOnlyTheirFlags(t *testing.T) {
	const dir = ` --dir='/tmp/Ann'\''s --addr=box'`
	viewer := console.Viewer{Program: "paxosctl", Flags: dir + " --addr=127.0.0.1:7461 --ca=ca.pem", Sandbox: true}
	page := openSurvivorsConsole(t, viewer, func() string { return admin.RoleFollower })
	page.Await(browser.Text("#actions code"), "paxosctl dev start"+dir+" r1")
	page.Eval("document.querySelector('[data-region=r3]').click()")
	page.AwaitText("#actions", "paxosctl replay seed"+viewer.Flags+" --region r3")
}
