package tracker

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// What clients learn of types, by the messages of their drivers, in pieces of every size.
func TestLookUps(t *testing.T) {
	const lookUp = "SELECT oid, typarray FROM pg_type WHERE typname = 'x'"
	type frontend = pgproto3.FrontendMessage
	type backend = pgproto3.BackendMessage
	row := func(values ...string) backend {
		r := &pgproto3.DataRow{}
		for _, v := range values {
			r.Values = append(r.Values, []byte(v))
		}
		return r
	}
	ready, done := &pgproto3.ReadyForQuery{TxStatus: 'I'}, &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}
	oid := string([]byte{0, 0, 0x42, 0x0e}) // 16910 in binary
	type exchange struct {
		client []frontend
		server []backend
	}
	for _, tc := range []struct {
		name      string
		exchanges []exchange
		numbers   []uint32
		all       bool
	}{
		{"no row", []exchange{{[]frontend{&pgproto3.Query{String: lookUp}}, []backend{done, ready}}}, nil, false},
		{"PostgreSQL's own", []exchange{{[]frontend{&pgproto3.Query{String: lookUp}}, []backend{row("114", "199", "json"), done, ready}}}, nil, false},
		{"text", []exchange{{[]frontend{&pgproto3.Query{String: lookUp}}, []backend{row("16910", "{16909,25}"), done, ready}}}, []uint32{16909, 16910}, false},
		{"another statement", []exchange{
			{[]frontend{&pgproto3.Query{String: lookUp}}, []backend{done, ready}},
			{[]frontend{&pgproto3.Query{String: "SELECT price FROM t"}}, []backend{row("20000"), done, ready}},
		}, nil, false},
		{"described before it runs", []exchange{
			{[]frontend{&pgproto3.Parse{Query: lookUp}, &pgproto3.Describe{ObjectType: 'S'}, &pgproto3.Sync{}}, []backend{&pgproto3.ParseComplete{}, &pgproto3.NoData{}, ready}},
			{[]frontend{&pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{}}, []backend{&pgproto3.BindComplete{}, row(oid), done, ready}},
			{[]frontend{&pgproto3.Parse{Query: "SELECT price FROM t"}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{}}, []backend{&pgproto3.ParseComplete{}, &pgproto3.BindComplete{}, row("20000"), done, ready}},
		}, []uint32{16910}, false},
		{"prepared with a name", []exchange{
			{[]frontend{&pgproto3.Parse{Name: "__asyncpg_stmt_1__", Query: lookUp}, &pgproto3.Sync{}}, []backend{&pgproto3.ParseComplete{}, ready}},
			{[]frontend{&pgproto3.Bind{PreparedStatement: "other"}, &pgproto3.Execute{}, &pgproto3.Sync{}}, []backend{row("20000"), done, ready}},
			{[]frontend{&pgproto3.Bind{DestinationPortal: "p", PreparedStatement: "__asyncpg_stmt_1__"}, &pgproto3.Execute{}, &pgproto3.Sync{}}, []backend{row(oid, "mood"), done, ready}},
		}, []uint32{16910}, false},
		{"cursor", []exchange{{[]frontend{&pgproto3.Query{String: "DECLARE c CURSOR FOR " + lookUp}}, []backend{done, ready}}}, nil, true},
		{"in parts", []exchange{{[]frontend{&pgproto3.Parse{Query: lookUp}, &pgproto3.Bind{}, &pgproto3.Execute{MaxRows: 1}, &pgproto3.Sync{}},
			[]backend{row("114"), &pgproto3.PortalSuspended{}, ready}}}, nil, true},
	} {
		for _, size := range []int{1, 7, 1000} {
			traffic := New(Options{})
			for _, e := range tc.exchanges {
				var up, down []byte
				var err error
				for _, m := range e.client {
					if up, err = m.Encode(up); err != nil {
						t.Fatal(err)
					}
				}
				for _, m := range e.server {
					if down, err = m.Encode(down); err != nil {
						t.Fatal(err)
					}
				}
				for piece := range slices.Chunk(up, size) {
					traffic.Sent(piece)
				}
				var rest []byte
				for piece := range slices.Chunk(down, size) {
					_, left, e := traffic.Received(slices.Concat(rest, piece))
					if e != More {
						t.Fatal(e)
					}
					rest = slices.Clone(left)
				}
			}
			knows := traffic.KnownTypes()
			got := slices.DeleteFunc(knows.Numbers, func(number uint32) bool { return number > 1<<24 }) // four letters read as one
			if !slices.Equal(got, tc.numbers) || knows.All != tc.all {
				t.Errorf("%s in pieces of %d: knows %v, all %v, want %v, %v", tc.name, size, got, knows.All, tc.numbers, tc.all)
			}
		}
	}
}
