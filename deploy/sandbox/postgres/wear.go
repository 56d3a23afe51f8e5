package postgres

import (
	"context"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Wear makes a new server resemble one that has run for years in another country, where tests find what a new server
// in English hides. A worn server has:
//
//   - Japanese messages, yen, and a Turkish lc_ctype, in which I is not the capital of i;
//   - a time zone that is half an hour off, and whose summer time adds another half;
//   - transaction ids in a later epoch, and frozen catalog rows whose xmin lies all around the counter;
//   - counters of transaction ids and of OIDs that are about to wrap;
//   - WAL segments of 4 MB, at a high position whose lower half wraps after the first segment.
type Wear struct {
	// Seed chooses how soon the counters wrap.
	Seed string
	// Transactions and OIDs are the most that the server uses before these counters wrap. Lower numbers are likelier.
	Transactions, OIDs uint32
	// Latin1 gives the database postgres that encoding.
	Latin1 bool
}

const (
	wornEpoch        = 6
	wornTimeZone     = "Australia/Lord_Howe"
	wornWAL          = "000000010000A21C000003FF"
	wornOID          = 4_000_000_000
	xidsInCommitFile = 1 << 20 // of a file in pg_xact
	commitFileBytes  = xidsInCommitFile / 4
)

// wornXids are the stages in which the template gets old. PostgreSQL refuses to go 2^31 ids without freezing.
var wornXids = []uint64{1_400_000_000, 2_800_000_000, 1<<32 - xidsInCommitFile/2}

var wornLocales = []string{"--lc-ctype=tr_TR.utf8", "--lc-messages=ja_JP.utf8", "--lc-monetary=ja_JP.utf8"}

// recipe says how the template of such servers is made.
func (w *Wear) recipe() recipe {
	r := recipe{initdb: append(append([]string{"--wal-segsize=4"}, initdbArgs...), wornLocales...)}
	if w.Latin1 {
		r.steps = append(r.steps, step{database: "template1",
			sql: "DROP DATABASE postgres\nCREATE DATABASE postgres TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'"})
	}
	inEach := func(sql string) {
		for _, database := range []string{"template0", "template1", "postgres"} {
			r.steps = append(r.steps, step{database: database, sql: sql})
		}
	}
	inEach("VACUUM FREEZE")
	for stage, xid := range wornXids {
		r.steps = append(r.steps, step{xid: xid})
		inEach(fmt.Sprintf(`UPDATE pg_type SET typname = typname WHERE oid::bigint %% 4 = %[1]d
			UPDATE pg_namespace SET nspname = nspname WHERE oid::bigint %% 4 = %[1]d
			UPDATE pg_collation SET collname = collname WHERE oid::bigint %% 4 = %[1]d
			VACUUM FREEZE`, stage))
	}
	return r
}

// setXid moves a stopped server, in which all is frozen, to a transaction id of the worn epoch.
func (s *Server) setXid(ctx context.Context, xid uint64) error {
	commits := filepath.Join(s.DataDir(), "pg_xact")
	former, err := filepath.Glob(filepath.Join(commits, "*"))
	if err != nil || len(former) != 1 {
		return fmt.Errorf("%s has the files %q instead of one: %v", commits, former, err)
	}
	// The file keeps its owner. The server expects the page of its next id.
	next := filepath.Join(commits, fmt.Sprintf("%04X", xid/xidsInCommitFile))
	if err := os.Rename(former[0], next); err != nil {
		return err
	}
	if err := os.WriteFile(next, make([]byte, commitFileBytes), 0o600); err != nil {
		return err
	}
	return s.Run(ctx, "pg_resetwal", "-e", strconv.Itoa(wornEpoch), "-x", fmt.Sprint(xid), "-u", fmt.Sprint(xid), "-o", fmt.Sprint(uint32(wornOID)), "-D", s.DataDir())
}

// counters returns the arguments with which pg_resetwal takes a copy of the template to the edge.
func (w *Wear) counters() []string {
	args := []string{"-l", wornWAL}
	seed := fnv.New64a()
	seed.Write([]byte(w.Seed))
	random := rand.New(rand.NewPCG(seed.Sum64(), 0))
	for _, counter := range []struct {
		flag string
		most uint32
	}{{"-x", w.Transactions}, {"-o", w.OIDs}} {
		if counter.most > 0 {
			left := 1 + random.Uint32N(1+random.Uint32N(counter.most))
			args = append(args, counter.flag, fmt.Sprint(-left))
		}
	}
	return args
}

// explain adds to an error of initdb what to do about a missing locale.
func (w *Wear) explain(err error) error {
	if w != nil && strings.Contains(err.Error(), ".utf8") {
		return fmt.Errorf("%w\na worn server needs the locales that `deploy/setup.sh locales` installs", err)
	}
	return err
}
