package catalog_test

import (
	"errors"
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

// The record of a repair is of its transaction, and of one incarnation.
func TestRepairRecord(t *testing.T) {
	t.Parallel()
	_, own := installed(t)
	at := func(incarnation uint64) pglogrepl.LSN {
		t.Helper()
		lsn, err := catalog.ReadRepaired(ctx(t), own, "main", incarnation)
		if err != nil {
			t.Fatal(err)
		}
		return lsn
	}
	const incarnation = 1<<63 + 5
	if got := at(incarnation); got != 0 {
		t.Errorf("before any repair: %s", got)
	}
	broken, shard := errors.New("broken off"), "main"
	record := func(lsn pglogrepl.LSN, outcome error) {
		t.Helper()
		err := pgx.BeginFunc(ctx(t), own, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx(t), "SET LOCAL synchronous_commit = local; SET TRANSACTION READ WRITE"); err != nil {
				return err
			}
			return errors.Join(catalog.RecordRepair(ctx(t), own, shard, incarnation, lsn, 77), outcome)
		})
		if !errors.Is(err, outcome) {
			t.Fatal(err)
		}
	}
	for _, lsn := range []pglogrepl.LSN{0x1_0000_0010, 0x2_0000_0020} {
		record(lsn+1, broken)
		record(lsn, nil)
		if got := at(incarnation); got != lsn {
			t.Errorf("recorded %s, read %s", lsn, got)
		}
		if got := at(incarnation + 1); got != 0 {
			t.Errorf("another incarnation reads %s", got)
		}
	}
	// The later of the records for the shard and for all shards counts. As text, A/0 would be the later one.
	const ofMain, ofAll = pglogrepl.LSN(0xA_0000_0000), pglogrepl.LSN(0x10_0000_0000)
	record(ofMain, nil)
	shard = catalog.EveryShard
	for lsn, want := range map[pglogrepl.LSN]pglogrepl.LSN{1: ofMain, ofAll: ofAll} {
		if record(lsn, nil); at(incarnation) != want {
			t.Errorf("with %s for all shards: read %s, want %s", lsn, at(incarnation), want)
		}
	}
}
