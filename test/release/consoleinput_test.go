package release

import (
	"context"
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/operator/console"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
	"quorate/test/browser"
	"quorate/tracing/recent"
	"quorate/tracing/wait"
)

// openBusyConsole opens the console of a cluster in which a shard with a long name commits ten times a second, and a
// region is starting. The changes are applied to the regions first.
func openBusyConsole(t *testing.T, changes ...func([]admin.RegionStatus)) *browser.Page {
	postgrestest.SkipIfShort(t)
	const shard = "customers_europe_west"
	status := admin.ClusterStatus{Cluster: "main", Region: "r1", Leader: "r1", Voters: 3, Phase1: 2, Phase2: 2}
	for _, name := range []string{"r1", "r2", "r3"} {
		status.Regions = append(status.Regions, admin.RegionStatus{Name: name, Reachable: true, Kind: "voter", Role: admin.RoleFollower, State: admin.StateFollowing, Leader: "r1", Healthy: true, Health: "ok"})
	}
	r := status.Regions
	r[0].Role, r[0].State, r[0].Writable = admin.RoleLeader, admin.StateLeading, true
	r[2].State, r[2].Health, r[2].Problems = admin.StateStarting, "the region is starting, and cannot take over from the leader yet", health.Kinds{health.Starting}
	for _, change := range changes {
		change(r)
	}
	commits, begun, slot := recent.New(recent.SizeBeside), time.Now(), paxosgroup.Slot(1_000_000)
	server := httptest.NewServer(console.New(console.Config{
		Region: "r1", Regions: func() []string { return nil },
		Status: func(context.Context, bool) (admin.ClusterStatus, error) { return status, nil },
		Shards: answer[adminpb.ShardListRequest](&adminpb.ShardListResponse{Shards: []*adminpb.Shard{{Name: admin.MainShard}, {Name: shard, Apart: true, Leader: "r1"}}}),
		Examine: answer[diagnosispb.ExamineRequest](&diagnosispb.ExamineReply{Reports: []*diagnosispb.Report{{
			Findings: []*diagnosispb.Finding{{Severity: "warning", Region: "r2", Problem: "the disk is nearly full", Fix: "df -h /var/lib/quorate"}},
		}}}),
		Trace:   answer[diagnosispb.TraceRequest](&diagnosispb.TraceReply{Entry: &diagnosispb.Entry{Xid: 48_211_907, Database: "shop", Rows: 12, Bytes: 4096}}),
		Backups: answer[archiverpb.StatusRequest](&archiverpb.StatusReply{}),
		Slots:   answer[slotspb.ListRequest](&slotspb.ListReply{}),
		Commits: func() map[string]*recent.Commits { // The console's calls do not overlap.
			for ; time.Since(begun) > 0; begun, slot = begun.Add(100*time.Millisecond), slot+1 {
				header := entry.Header{EndLSN: entry.LSN(slot)}
				commits.Chosen(&paxosgroup.Delivered{Slot: slot}, header, begun)
				commits.Confirmed(slot, &wait.Commit{Header: header, Committed: begun.Add(-80 * time.Millisecond), Received: begun, Confirmed: begun})
			}
			return map[string]*recent.Commits{shard: commits}
		},
	}).Handler())
	t.Cleanup(server.Close)
	page := browser.Start(t)
	page.Open(server.URL + console.Path)
	page.AwaitText("#commits tbody", shard)
	page.AwaitText("#findings", "Examined at")
	return page
}

// awaitNewerCommit returns when the list begins with another commit than now.
func awaitNewerCommit(page *browser.Page) {
	newest := browser.Text("#commits tbody button")
	page.Await(fmt.Sprint(newest, " > ", page.Eval(newest)), "true")
}

// brokenWords is an expression for the words of commands and of the waterfall's heading that span two lines.
const brokenWords = `[...document.querySelectorAll('.command code, .command code *, #waterfall .lead > :last-child')]
	.flatMap(element => [...element.childNodes].filter(node => node instanceof Text))
	.flatMap(text => [...text.data.matchAll(/\S+/g)].filter(word => {
		const range = new Range();
		range.setStart(text, word.index);
		range.setEnd(text, word.index + word[0].length);
		return range.getClientRects().length > 1;
	})).join()`

func TestConsoleBreaksLinesBetweenWords(t *testing.T) {
	page := openBusyConsole(t)
	page.AwaitText("#waterfall .lead", "not traced")
	for width := 330; width <= 430; width += 10 {
		page.Resize(width, 844)
		if broken := page.Eval(brokenWords); broken != "" {
			t.Errorf("at %d px these words are broken: %s", width, broken)
		}
	}
}

func TestConsoleFitsTheRegionsOnATablet(t *testing.T) {
	page := openBusyConsole(t, func(r []admin.RegionStatus) { // A healthy cluster's table shares its row with the map.
		r[2].State, r[2].Health, r[2].Problems = admin.StateFollowing, "ok", nil
	})
	page.Await(browser.Text("#verdict"), "All regions healthy")
	for _, width := range []int{768, 1024, 1100, 1210} {
		page.Resize(width, 768)
		if over := page.Eval("document.getElementById('regions').scrollWidth - document.getElementById('regions').clientWidth"); over != "0" {
			t.Errorf("at %d px the table is %s px too wide", width, over)
		}
	}
}

func TestConsoleOnAPhone(t *testing.T) {
	page := openBusyConsole(t)
	page.Resize(390, 844)
	page.Await("document.documentElement.scrollWidth", "390")
	page.Await(`[...document.querySelectorAll('#regions td, #commits td')]
		.filter(cell => cell.getBoundingClientRect().right > cell.closest('section').getBoundingClientRect().right).map(cell => cell.textContent).join()`, "")
	page.Await("[...document.querySelectorAll('.command code')].filter(code => code.offsetWidth < 240).map(code => code.textContent).join()", "")

	page.Tap("#commits tbody tr:last-child button")
	for range 3 {
		awaitNewerCommit(page)
	}
	if *screenshots != "" {
		page.Resize(390, 3400)
		page.Screenshot(filepath.Join(*screenshots, "phone.png"))
	}
	if logged := page.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %s", logged)
	}
}

func TestConsoleByKeyboardAndMouse(t *testing.T) {
	page := openBusyConsole(t)
	page.Await(browser.Text("#verdict .warn"), "Regions are starting") // although no region needs attention

	// Tab follows the order on the screen, where the findings are above the commits.
	for page.Eval("document.activeElement.dataset.copy") != "df -h /var/lib/quorate" {
		if page.Press("Tab"); page.Eval("document.activeElement.matches('body, [data-list]')") == "true" {
			t.Fatal("Tab has passed over the doctor's fix")
		}
	}

	// The rows hold still under the mouse, and go on ageing.
	page.Point("#commits tbody tr")
	page.AwaitText("#commits .note", "Paused")
	held := page.Eval(browser.Text("#commits tbody button"))
	page.Await("parseInt("+browser.Text("#commits tbody td:last-child")+") >= 2", "true")
	page.Await(browser.Text("#commits tbody button"), held)
	page.Point("h1")
	awaitNewerCommit(page)

	const background = "getComputedStyle(document.body).backgroundColor"
	page.Prefer("light")
	light := page.Eval(background)
	page.Eval("document.getElementById('theme').click()")
	dark := page.Eval(background)
	if dark == light {
		t.Error("the button does not change the theme")
	}
	page.Reload()
	page.Await(background, dark)
	if logged := page.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %s", logged)
	}
}
