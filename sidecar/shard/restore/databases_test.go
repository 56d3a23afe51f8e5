package restore

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/snapshot/snapshotpb"
)

// planOf returns the plan for a slot of a log that follows an image with the database "old", whose number is 1.
func planOf(t *testing.T, last slot, payloads ...entry.Payload) *Plan {
	t.Helper()
	var log []paxosgroup.Delivered
	for i, p := range payloads {
		p.Header.Checksum, p.Header.BodyBytes = entry.Checksum(0, p.Body), uint64(len(p.Body))
		log = append(log, paxosgroup.Delivered{Slot: slot(i + 1), Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: p.Append(nil)}})
	}
	plan, err := choose(history{
		image:   backup.Image{Logs: []backup.ImageLog{{Group: mainLog, Shard: mainShard}}},
		objects: []backup.LogObject{{Pieces: []backup.Piece{{Group: mainLog, Shard: mainShard, Last: slot(len(log))}}}},
		read:    func(_ group, from slot, _ int) ([]paxosgroup.Delivered, error) { return log[from-1:], nil },
	}, Target{Kind: AtSlot, Slot: last, group: mainLog})
	if err == nil {
		err = plan.readDatabases(&snapshotpb.Manifest{Further: []*snapshotpb.FurtherDatabase{{Id: 1, Name: "old"}}})
	}
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func changing(step catalog.DatabaseStep, id entry.Database, name string) entry.Payload {
	content, _ := json.Marshal(catalog.DatabaseChange{Step: step, ID: id, Name: name})
	return entry.Payload{Type: entry.TypeTransaction, Body: entry.AppendMessage(nil, entry.DatabasePrefix, content)}
}

func commitIn(id entry.Database) entry.Payload {
	return entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{Database: id}, Body: entry.AppendMessage(nil, "application", nil)}
}

func TestNameIsResolvedAtTheTarget(t *testing.T) {
	log := []entry.Payload{
		commitIn(1), changing(catalog.DatabaseRenamed, 1, "new"), changing(catalog.DatabaseCreated, 2, "old"),
		changing(catalog.DatabaseDropped, 1, "new"), commitIn(3),
	}
	for _, tc := range []struct {
		at   slot
		name string
		want string // the database's number, or a part of the error
	}{
		{1, "old", "0000000000000001"},
		{1, "new", `no further database "new", but "old"`},
		{2, "old", "renamed to \"new\" in slot 2"},
		{3, "old", "0000000000000002"},
		{3, "new", "0000000000000001"},
		{4, "new", "dropped in slot 4\nThe nearest that can: --before 4"},
	} {
		selected, err := planOf(t, tc.at, log...).Select(Selection{Named: tc.name})
		if got := fmt.Sprint(selected, err); !strings.Contains(got, tc.want) {
			t.Errorf("%s in slot %d is %s, want %s", tc.name, tc.at, got, tc.want)
		}
	}
	if all, err := planOf(t, 4, log...).Select(Selection{All: true}); err != nil || !slices.Equal(all, []Database{{}, {2, "old", 3}}) {
		t.Errorf("all databases are %v: %v", all, err)
	}
	if _, err := planOf(t, 5, log...).Select(Selection{All: true}); !errors.As(err, new(*UnreachableError)) {
		t.Errorf("with a commit in an unknown database: %v", err)
	}
}

func TestCreationIsFoundWhereverItIsCut(t *testing.T) {
	body := changing(catalog.DatabaseCreated, 2, "young").Body
	for cut := 1; cut < len(body)-1; cut++ {
		var log []entry.Payload
		for i, part := range [][]byte{body[:cut], body[cut : cut+1], body[cut+1:]} {
			log = append(log, entry.Payload{Type: entry.TypeFragment, Attempt: 1, Fragment: uint32(i + 1), Body: part})
		}
		log = append(log, entry.Payload{Type: entry.TypeCommit, Attempt: 1, Fragment: 3})
		if got := Names(planOf(t, 4, log...).Further()); got != `"old", "young"` {
			t.Errorf("cut after %d bytes, the databases are %s", cut, got)
		}
	}
}

func TestRolesChangeBetweenTheCommitsOfAllDatabases(t *testing.T) {
	roles := entry.Payload{Type: entry.TypeTransaction, Body: entry.AppendMessage(nil, entry.GlobalsPrefix, []byte("{}"))}
	plan := planOf(t, 6, commitIn(1), roles, changing(catalog.DatabaseCreated, 2, "young"), commitIn(2), commitIn(0), commitIn(1))
	old, young := Database{1, "old", 0}, Database{2, "young", 3}
	for want, receivers := range map[string][]receiver{
		"1:[1] 0:[2] 0:[3] 2:created 0:[5] 1:[6] 2:[4]": {{}, {Database: old}, {Database: young, from: backup.Cut{mainLog: 2}}},
		"1:[1] 1:[2] 1:[6]":                             {{Database: old, roles: true}},
		"2:[4]":                                         {{Database: young, from: backup.Cut{mainLog: 3}, roles: true}},
	} {
		var got []string
		err := plan.order(receivers, func(b batch) error {
			var slots []uint64
			for _, tx := range b.work {
				slots = append(slots, tx.Slot)
			}
			if b.create {
				got = append(got, fmt.Sprintf("%d:created", b.database))
			} else if slots != nil {
				got = append(got, fmt.Sprintf("%d:%v", b.database, slots))
			}
			return nil
		})
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("the batches are %v, want %s: %v", got, want, err)
		}
	}
}
