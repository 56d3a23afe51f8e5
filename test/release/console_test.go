package release

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/grpc"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/operator/console"
	"quorate/sidecar/operator/console/consolepb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/history"
	"quorate/test/browser"
	"quorate/test/cluster"
	"quorate/tracing/recent"
)

var screenshots = flag.String("console.screenshots", "", "`directory` for pictures of the console")

func screenshot(page *browser.Page, name string) {
	if *screenshots != "" {
		page.Resize(1360, 1900)
		page.Screenshot(filepath.Join(*screenshots, name+".png"))
	}
}

// In a real browser the console shows the true leader and a commit's way, and follows when
// the leader is killed, although its sidecar served the page.
func TestConsoleFollowsAKill(t *testing.T) {
	c := cluster.Start(t, cluster.Options{Regions: 3, WAN: sandbox.WANGlobal, Feed: true, Jaeger: true, Backup: true})
	c.HandOver("r1") // which paxosctl asks first
	const secret = "a value of a row"
	c.Exec("r1", "CREATE TABLE notes (id serial PRIMARY KEY, body text)")
	c.AllowSlots("copier", "--tables", "by-name")
	c.Eventually(time.Minute, "a replication slot", func(ctx context.Context) error {
		conn, err := pgconn.Connect(ctx, c.ConsumerDSN("copier")+"&replication=database")
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return conn.Exec(ctx, "CREATE_REPLICATION_SLOT search LOGICAL pgoutput NOEXPORT_SNAPSHOT").Close()
	})
	ctx, stop := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	defer writing.Wait()
	defer stop()
	writing.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			if conn, err := pgx.Connect(ctx, c.GatewayDSN()); err == nil {
				for ; err == nil; time.Sleep(100 * time.Millisecond) {
					_, err = conn.Exec(ctx, "INSERT INTO notes (body) VALUES ($1)", secret)
				}
				conn.Close(ctx)
			}
		}
	})

	page := browser.Start(t)
	page.Open(c.Console())
	page.Await(browser.Text("#leader"), "r1")
	page.Await(browser.Text("#source"), "live, as r1 sees it")
	page.Await(browser.Text("#rate")+" > 0", "true")
	page.Await(browser.Text("#work")+".includes('published up to slot')", "true")
	page.Await(browser.Text("#findings")+".includes('Examined at')", "true")
	least := sandbox.RoundTrip(sandbox.WANGlobal, 1, 2).Milliseconds()
	page.Await(fmt.Sprint(browser.Text("#matrix tbody tr:nth-child(2) td:nth-child(4)"), " >= ", least), "true") // r2 measured it
	page.Await("document.querySelectorAll('#waterfall rect.replay').length", "2")
	page.Await("document.querySelectorAll('#waterfall rect.quorum').length", "1")
	link := page.Eval("document.querySelector('#waterfall a').href")
	c.Eventually(time.Minute, "the linked trace in Jaeger", func(ctx context.Context) error {
		return fetchOK(ctx, strings.Replace(link, "/trace/", "/api/traces/", 1))
	})
	page.Await(browser.Text("#slots [data-slot=search] .badge"), "ok")
	page.Await(browser.Text("#backups .badge"), "covered")
	page.Await(browser.Text("#history code")+".includes('slot allow copier')", "true")
	screenshot(page, "healthy")

	c.KillNow("r1", sandbox.Both)
	leader := c.Leader("r2", "r3")
	elected := time.Now()
	page.Await(browser.Text("#leader"), leader)
	t.Logf("the page showed the new leader %v after it took writes", time.Since(elected))
	page.Await(browser.Text("#regions [data-name=r1] .badge"), "unreachable")
	page.Await(browser.Text("#condition")+".includes('1 of 3 regions does not answer (r1 since ')", "true")
	page.Await(browser.Text("#events")+".includes('"+leader+" leads')", "true")
	page.Await("/(iB of .*){3}days/.test("+browser.Text("#capacity [data-name="+leader+"]")+")", "true")
	page.Await("document.querySelector('[data-shard=main]').closest('.group').dataset.leader", leader)
	page.Await(browser.Text("#findings")+".includes('dev start r1')", "true")
	page.Await(browser.Text("#commits tbody .region"), leader)
	page.Prefer("dark")
	screenshot(page, "killed")

	if strings.Contains(page.Eval("document.documentElement.outerHTML"), secret) {
		t.Error("the page holds the value of a row")
	}
	if logged := page.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %s", logged)
	}

	// The link leads to Jaeger's UI, in which each row names its region.
	page.Open(link)
	page.Await("[...new Set([...document.querySelectorAll('.span-svc-name')].map(name => name.textContent.trim()))].sort().join()", "quorate-r1,quorate-r2,quorate-r3")
}

// crowdedConsole is that of seven regions and 200 shards, in which all texts are markup.
func crowdedConsole(markup string) *console.Console {
	status := admin.ClusterStatus{Cluster: markup, Region: "us-east-1", Leader: "us-east-1", Voters: 7, Phase1: 4, Phase2: 4}
	names := []string{"us-east-1", "us-west-2", "eu-central-1", "eu-north-1", "ap-southeast-2", "ap-northeast-1", "sa-east-1"}
	for _, name := range names {
		status.Regions = append(status.Regions, admin.RegionStatus{Name: name, Reachable: true, Kind: "voter", Role: admin.RoleFollower,
			State: admin.StateFollowing, Leader: names[0], Healthy: true, Health: "ok", Ballot: paxosgroup.Ballot{Counter: 1, Replica: 1}})
	}
	r := status.Regions
	r[0].Role, r[0].State, r[0].Writable = admin.RoleLeader, admin.StateLeading, true
	r[1].Health, r[1].Unapplied, r[1].Discarded = "ok, but "+markup, markup, markup
	r[2].Health, r[2].Problems = "ok, but loading an image from region us-east-1: 43 % of the data, 61.3 MiB", health.Kinds{health.Seeding}
	r[3].Kind, r[3].Role, r[3].State = "witness", admin.RoleWitness, admin.StateWitness
	r[4].IndexBuilds = []admin.IndexBuild{{Index: markup, State: "given_up"}}
	r[6].Reachable, r[6].Healthy, r[6].Health = false, false, "does not answer: connection refused"
	shards := &adminpb.ShardListResponse{Shards: []*adminpb.Shard{{Name: admin.MainShard}}}
	for i := range 200 {
		shards.Shards = append(shards.Shards, &adminpb.Shard{Name: fmt.Sprint("tenant_", i), Schemas: []string{markup}, Apart: true, Leader: names[[]int{0, 1, 4, 5, 6}[i%5]]})
	}
	return console.New(console.Config{
		Region: names[0], Regions: func() []string { return names },
		Status: func(context.Context, bool) (admin.ClusterStatus, error) { return status, nil },
		Shards: func(context.Context, *adminpb.ShardListRequest) (*adminpb.ShardListResponse, error) {
			return shards, nil
		},
		Examine: func(context.Context, *diagnosispb.ExamineRequest) (*diagnosispb.ExamineReply, error) {
			return &diagnosispb.ExamineReply{Reports: []*diagnosispb.Report{{Findings: []*diagnosispb.Finding{{Severity: "error", Problem: markup, Fix: markup}}}}}, nil
		},
		Backups: func(context.Context, *archiverpb.StatusRequest) (*archiverpb.StatusReply, error) {
			view, err := json.Marshal(admin.BackupView{Imaging: names[1], Problems: []admin.ProblemView{{Problem: markup, Fix: markup}}})
			return &archiverpb.StatusReply{View: view}, err
		},
		Slots: func(context.Context, *slotspb.ListRequest) (*slotspb.ListReply, error) {
			return &slotspb.ListReply{Slots: []*slotspb.Slot{{Name: "search", Grant: &slotspb.Grant{Role: markup, Shard: admin.MainShard}, KeptBytes: 3 << 30, State: "at risk"}}}, nil
		},
		History: func(int) []history.Act {
			return []history.Act{{Time: time.Now(), Name: markup, Command: markup, Reason: markup, Outcome: history.Failed, Error: markup}}
		},
		Commits: func() map[string]*recent.Commits { return nil },
		Conn:    func(string) (*grpc.ClientConn, error) { return nil, errors.New("not connected") },
	})
}

func TestConsoleOfALargeCluster(t *testing.T) {
	postgrestest.SkipIfShort(t)
	const markup = `<img src=x onerror="console.log(1)"><b>bold</b>`
	server := httptest.NewServer(crowdedConsole(markup).Handler())
	defer server.Close()
	page := browser.Start(t)
	page.Open(server.URL + console.Path)
	page.Await(browser.Text("#leader"), "us-east-1")
	page.Await(browser.Text("#findings code"), markup)
	page.Await(browser.Text("#cluster"), markup)
	page.Await("document.querySelector('#work progress').value", "43")
	page.Await(browser.Text("#work")+".includes('has given up building index <img')", "true")
	page.Await(browser.Text("[data-leader=''] .muted"), "40 shards") // their leader does not answer
	page.Await(browser.Text("#backups code"), markup)
	page.Await(browser.Text("#slots td:nth-child(2)"), markup)
	page.Await(browser.Text("#slots td:nth-child(6)"), "3 GiB")
	page.Await(browser.Text("#history code"), markup)
	screenshot(page, "large")

	// By keyboard: to the filter, and from there to the only shard that is left.
	for presses := 0; page.Eval("document.activeElement.id") != "filter"; presses++ {
		if presses == 30 {
			t.Fatal("Tab does not reach the filter")
		}
		page.Press("Tab")
	}
	page.Type("tenant_198")
	page.Press("Tab")
	page.Press("Enter")
	page.Await(browser.Text("#shard")+".includes('paxosctl leader transfer --shard tenant_198 --to ')", "true")
	time.Sleep(time.Second) // the page is updated meanwhile
	page.Await("document.activeElement.dataset.shard", "tenant_198")
	page.Await("document.querySelectorAll('main img, b').length", "0")

	const background = "getComputedStyle(document.body).backgroundColor"
	page.Prefer("light")
	light := page.Eval(background)
	page.Prefer("dark")
	if page.Eval(background) == light {
		t.Error("the page is the same in light and dark")
	}
	page.Eval("document.getElementById('theme').click()")
	page.Await(background, light)
	page.Resize(400, 800)
	page.Await("document.documentElement.scrollWidth", "400")
	if logged := page.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %s", logged)
	}

	if got := page.Eval("document.body.innerHTML = '<b>'"); !strings.Contains(got, "TrustedHTML") {
		t.Errorf("the policy lets the page parse a string as HTML: %s", got)
	}
	server.Close()
	page.Await(browser.Text("#offline")+".startsWith('Not live')", "true")
}

// In each broken state the page begins with that state and the next command, and has no card of a feature that is not used.
func TestConsoleOfABrokenCluster(t *testing.T) {
	postgrestest.SkipIfShort(t)
	down := func(r *admin.RegionStatus) {
		r.Reachable, r.Healthy, r.Writable, r.SilentSince = false, false, false, time.Date(2026, 3, 2, 9, 14, 7, 0, time.UTC)
		r.Health = `does not answer: connection error: desc = "transport: Error while dialing: dial tcp 10.1.0.5:7460: connect: connection refused"`
	}
	page := browser.Start(t)
	for _, tc := range []struct {
		name, headline, next string
		change               func(r []admin.RegionStatus)
	}{
		{"majority-lost", "the majority is lost", "recover plan --lost r1,r2", func(r []admin.RegionStatus) { down(&r[0]); down(&r[1]) }},
		{"region-down", "1 of 3 regions does not answer (r3 since 2026-03-02 09:14:07 UTC)", "doctor", func(r []admin.RegionStatus) { down(&r[2]) }},
		{"joining", "region r3 is joining", "status --watch", func(r []admin.RegionStatus) {
			r[2] = admin.RegionStatus{Name: "r3", Standing: admin.StandingJoining, Health: "loading an image from region r1: 43 % of the data, 61.3 MiB"}
			r[2].Problems = health.OfJoining(r[2].Health)
		}},
		{"replaced", "the other regions refuse this machine", "cluster show", func(r []admin.RegionStatus) {
			down(&r[0])
			down(&r[1])
			r[2].Standing = admin.StandingRefused
		}},
		{"none-can-lead", "no region can lead", "doctor", func(r []admin.RegionStatus) {
			down(&r[0])
			r[1].State, r[1].Healthy, r[1].Health = admin.StateStopped, false, "PostgreSQL does not answer"
			r[2].Unfit, r[2].Health = "behind", "ok, but its transaction ids are far behind"
		}},
	} {
		status := admin.ClusterStatus{Cluster: "main", Region: "r3", Voters: 3, Phase1: 2, Phase2: 2}
		for _, name := range []string{"r1", "r2", "r3"} {
			status.Regions = append(status.Regions, admin.RegionStatus{Name: name, Reachable: true, ReplicaID: 1, Kind: "voter", Role: admin.RoleFollower, State: admin.StateFollowing, Leader: "r1", Healthy: true, Health: "ok"})
		}
		r := status.Regions
		r[0].Role, r[0].State, r[0].Writable = admin.RoleLeader, admin.StateLeading, true
		events := &console.Events{}
		status.Compare()
		events.Observe(status, time.Now())
		tc.change(r)
		status.Leader = ""
		status.Compare()
		events.Observe(status, time.Now())
		server := httptest.NewServer(console.New(console.Config{
			Region: "r3", Regions: func() []string { return nil }, Events: events,
			Status:  func(context.Context, bool) (admin.ClusterStatus, error) { return status, nil },
			Shards:  answer[adminpb.ShardListRequest](&adminpb.ShardListResponse{Shards: []*adminpb.Shard{{Name: admin.MainShard}}}),
			Examine: answer[diagnosispb.ExamineRequest](&diagnosispb.ExamineReply{}),
			Backups: answer[archiverpb.StatusRequest](&archiverpb.StatusReply{}),
			Slots:   answer[slotspb.ListRequest](&slotspb.ListReply{}),
			History: func(int) []history.Act { return nil },
			Commits: func() map[string]*recent.Commits { return nil },
			Capacity: func(context.Context) *consolepb.CapacityReply {
				return &consolepb.CapacityReply{ServerDisk: &consolepb.Disk{Free: 3 << 30, Size: 100 << 30}, LogDisk: &consolepb.Disk{Free: 20 << 30, Size: 50 << 30},
					LogBytes: 3 << 30, LogBytesMax: 4 << 30, CertificateExpires: time.Now().Add(500 * time.Hour).Unix()}
			},
		}).Handler())
		t.Cleanup(server.Close)
		page.Open(server.URL + console.Path)
		page.Await(fmt.Sprintf("%s.startsWith(%q)", browser.Text("#condition strong"), tc.headline), "true")
		page.Await(fmt.Sprintf("%s.startsWith(%q)", browser.Text("#condition code"), "paxosctl "+tc.next), "true")
		page.Await(browser.Text("#capacity .bad"), "3 GiB of 100 GiB")
		page.Await("['slots', 'shards'].some(id => document.getElementById(id).checkVisibility())", "false")
		page.Await("['condition', 'regions', 'findings', 'figures'].map(id => document.getElementById(id).getBoundingClientRect().top).every((top, i, all) => i === 0 || top > all[i - 1])", "true")
		page.Await(browser.Text("main")+".includes('dial tcp')", "false")
		page.Await(browser.Text("#findings")+".includes('Examined at')", "true")
		screenshot(page, tc.name)
	}
	if logged := page.Logged(); len(logged) > 0 {
		t.Errorf("the browser logged %s", logged)
	}
}

// answer returns a method that has one reply.
func answer[Request, Reply any](reply Reply) func(context.Context, *Request) (Reply, error) {
	return func(context.Context, *Request) (Reply, error) { return reply, nil }
}

func fetchOK(ctx context.Context, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, response.Status)
	}
	return nil
}
