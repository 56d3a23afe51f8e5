package region

import (
	"errors"
	"slices"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// TestUnknownShardOfTheOnlyDatabase: no other region could replace the database, so its shards
// count.
func TestUnknownShardOfTheOnlyDatabase(t *testing.T) {
	open, _ := ownDatabase(t, "adopted")
	conn, err := open().Connect(t.Context(), purpose.SetUp)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	if err := open().SetUp(t.Context(), conn, 1, "r1", pgserver.NewIncarnation(), 0, catalog.LevelMax, pgserver.SetUpPatience); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, postgrestest.Connect(t, ownServers.Server(t), "adopted"), "SET quorate.bookkeeping = on", "CREATE SCHEMA us")
	if err := catalog.PlaceShards(t.Context(), conn, []catalog.Placed{{Name: "us", Number: 3, Schemas: []string{"us"}, Leader: "r1", Apart: true, Decided: 7}}); err != nil {
		t.Fatal(err)
	}
	r, _ := withShard(t)
	c := r.newConnection(t.Context(), nil, nil)
	c.ctl = conn
	members := paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}}}
	if err := c.adoptShards(t.Context(), []string{"eu"}, members); err != nil {
		t.Errorf("a session begins again though all shards are known: %v", err)
	}
	if err := c.adoptShards(t.Context(), []string{"eu", "us"}, members); !errors.Is(err, pgserver.ErrBeginAgain) {
		t.Errorf("the session goes on without a shard: %v", err)
	}
	us := r.shards.Directory().LogOf("us")
	if us.Name() != "us" || us.GroupID() != 3 || !us.Placement().Apart || us.Placement().Decided != 7 || !slices.Equal(us.Placement().Schemas, []string{"us"}) {
		t.Fatalf("the database's shard is taken in as %+v", us)
	}
	if got, err := paxosgroup.DecodeMembership(us.Placement().Members); err != nil || len(got.Members) != 1 {
		t.Errorf("with members %v, %v", got, err)
	}
}
