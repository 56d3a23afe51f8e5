package shardlog

import (
	"encoding/base64"
	"encoding/json"
	"strings"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

func transactionIn(database entry.Database, body []byte) paxosgroup.Delivered {
	header := entry.Header{Database: database, Checksum: entry.Checksum(0, body), BodyBytes: uint64(len(body))}
	p := entry.Payload{Type: entry.TypeTransaction, Header: header, Body: body}
	return paxosgroup.Delivered{Slot: 1, Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: p.Append(nil)}}
}

func TestCreationIsDescribedWithoutItsImage(t *testing.T) {
	image := []byte("rows and password verifiers")
	var body []byte
	for _, c := range []catalog.DatabaseChange{{Step: catalog.DatabasePart, ID: 7, Data: image}, {Step: catalog.DatabaseCreated, ID: 7, Name: "shop"}} {
		content, _ := json.Marshal(c)
		body = entry.AppendMessage(body, entry.DatabasePrefix, content)
	}
	for _, changes := range []bool{false, true} {
		e, err := Describe(transactionIn(entry.FirstDatabase, body), nil, entry.NewRelationCache(), changes)
		if want := `create database "shop" (0000000000000007)`; err != nil || e.Detail != want {
			t.Errorf("described as %q, want %q: %v", e.Detail, want, err)
		}
		shown := ""
		if e.Changes != nil {
			err = e.Changes(func(line string) error { shown += line; return nil })
		}
		if err != nil || changes != (shown != "") || strings.Contains(shown, base64.StdEncoding.EncodeToString(image)) {
			t.Errorf("with changes %t, it shows %s: %v", changes, shown, err)
		}
	}
}

func TestEntryBelongsToOneDatabase(t *testing.T) {
	d := transactionIn(7, entry.AppendMessage(nil, "application", nil))
	if e, _, err := Title(d); err != nil || e.Database != 7 {
		t.Errorf("described as an entry of database %s: %v", e.Database, err)
	}
	for database, want := range map[entry.Database]bool{entry.FirstDatabase: false, 7: true, 8: false} {
		if tx, err := ReplayTransaction(nil, d, database); err != nil || (tx != nil) != want {
			t.Errorf("database %s replays %v: %v", database, tx, err)
		}
	}
}
