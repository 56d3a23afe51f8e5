package shardlog

import (
	"testing"
	"time"
)

func TestBudgetOf(t *testing.T) {
	for _, tc := range []struct {
		name             string
		size, free, disk int64 // with log.max_bytes at 400
		want             Budget
	}{
		{"a large disk leaves the setting in force", 100, 9900, 20000, Budget{400, 9000}},
		{"so does the disk that the manual advises", 100, 400, 500, Budget{400, 450}},
		{"a smaller disk lowers it", 100, 100, 200, Budget{160, 180}},
		{"and so do other files", 250, 50, 20000, Budget{240, 270}},
		{"a small log does not pay for another program", 30, 0, 20000, Budget{200, 200}},
		{"of an unknown disk there is no brink", 100, 0, 0, Budget{400, 1 << 62}},
	} {
		if got := BudgetOf(400, tc.size, tc.free, tc.disk); got != tc.want {
			t.Errorf("%s: %+v, want %+v", tc.name, got, tc.want)
		}
	}
}

func TestYielding(t *testing.T) {
	all := Means{Reseed: true, EndTransaction: true}
	for _, tc := range []struct {
		name string
		over []Kind
		can  Means
		want Yield
	}{
		{"nothing below the brink", nil, all, Yield{}},
		{"a region has yielded long before", []Kind{Region}, all, Yield{}},
		{"an image alone", []Kind{Image}, all, Yield{Images: true}},
		{"a database, with the image that it loads", []Kind{Seeding, Database}, all, Yield{Images: true, Database: true}},
		{"not a database that is needed, nor its way out", []Kind{Seeding, Database}, Means{EndTransaction: true}, Yield{}},
		{"a transaction", []Kind{Transaction, Pieces}, all, Yield{Transaction: true}},
		{"a spared one costs neither the database nor an image", []Kind{Image, Transaction}, Means{Reseed: true}, Yield{}},
		{"no transaction in vain", []Kind{Transaction, Database}, Means{EndTransaction: true}, Yield{}},
		{"commits whose fate a full log cannot learn", []Kind{RecentCommits}, all, Yield{Database: true}},
		{"nothing while too few databases have the entries", []Kind{Copies, Seeding}, all, Yield{}},
	} {
		var holds List
		for _, kind := range Kinds {
			holds = append(holds, Hold{Kind: kind, Bytes: 90})
		}
		for _, kind := range tc.over {
			holds = append(holds, Hold{Kind: kind, Bytes: 91})
		}
		if got := (Budget{Bytes: 80, Brink: 90}).Yielding(holds, tc.can); got != tc.want {
			t.Errorf("%s: %+v, want %+v", tc.name, got, tc.want)
		}
	}
}

func TestOnlyOldClaimsYield(t *testing.T) {
	var h Holds
	now, yielded := time.Now(), 0
	_, _ = h.Claim(Image, 10, func() { yielded++ })
	backup, _ := h.Claim(Image, 5, func() { t.Error("a dropped claim yields") })
	_, _ = h.Claim(Image, 30, func() { t.Error("a claim yields that keeps little") })
	if backup.Drop(); h.BeginTruncation(11, now) || !h.BeginTruncation(10, now) {
		t.Errorf("holds %v", h.List(now))
	}
	if h.Yield(20); yielded != 1 || !h.BeginTruncation(30, now) {
		t.Errorf("%d claims have yielded, and %v are left", yielded, h.List(now))
	}
}
