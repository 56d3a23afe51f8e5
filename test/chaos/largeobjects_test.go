package chaos

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

const (
	// A large object consists of cells, each with the value of the stamp that has written it last. It has four pages.
	cellBytes   = 8
	objectCells = 1024
	// objectChanges is how many transactions try to change an object. With more, later ones would hide a wrong page.
	objectChanges = 6
	// sharedObjects is added to a stamp's value for the number of an object.
	sharedObjects = 500_000_000
)

// largeObjects has several sessions write overlapping ranges of the same large object, truncate it and unlink it.
type largeObjects struct {
	run *run

	mu      sync.Mutex
	objects []*largeObject // those that were acknowledged; the last is in use
}

type largeObject struct {
	oid     int64
	writes  []cellWrite // the first has created it
	unlinks []*stamp
}

// cellWrite gives the cells of a range a value. A truncation gives them 0.
type cellWrite struct {
	*stamp
	from, to int
	fill     int64
}

func (x cellWrite) bytes() []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, uint64(x.fill)), x.to-x.from)
}

func (w *largeObjects) expected() []string { return []string{"changes of large objects"} }

func (w *largeObjects) schema() []string    { return nil }
func (w *largeObjects) clients() int        { return 3 }
func (w *largeObjects) gatewayClients() int { return 1 }

func (w *largeObjects) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.objects = nil
	return []string{fmt.Sprintf(`SELECT lo_unlink(oid) FROM pg_largeobject_metadata WHERE oid::bigint BETWEEN 16384 AND %d`, ownedObjects)}
}

func (w *largeObjects) step(ctx context.Context, c *client) {
	defer c.rest(ctx, 300*time.Millisecond)
	c.collides = true // two sessions may insert the same page
	s := w.run.stamps.next()
	if c.gateway && c.rng.IntN(16) == 0 {
		w.createByNumber(ctx, c, s)
		return
	}
	w.mu.Lock()
	var change func(context.Context, *pgx.Conn) error
	if n := len(w.objects); n > 0 && len(w.objects[n-1].writes) <= objectChanges && len(w.objects[n-1].unlinks) == 0 {
		change = w.objects[n-1].change(c, s)
	}
	w.mu.Unlock()
	if change == nil {
		w.create(ctx, c, s)
		return
	}
	w.run.stamps.transact(ctx, c, s, "changes of large objects", func(ctx context.Context, conn *pgx.Conn) error {
		c.rest(ctx, 300*time.Millisecond) // others commit after this transaction has taken its snapshot
		return change(ctx, conn)
	})
}

// create makes the next object, and one with a number of the server's choice that only the regions' comparison sees.
func (w *largeObjects) create(ctx context.Context, c *client, s *stamp) {
	o := &largeObject{oid: sharedObjects + s.value, writes: []cellWrite{{s, 0, objectCells, s.value}}}
	w.run.stamps.transact(ctx, c, s, "large objects", func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SELECT lo_from_bytea($1::bigint::oid, $2), lo_from_bytea(0, 'an upload')`, o.oid, o.writes[0].bytes())
		return err
	})
	if s.outcome == acknowledged {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.objects = append(w.objects, o)
	}
}

// change draws a change, records it, and returns its steps.
func (o *largeObject) change(c *client, s *stamp) func(context.Context, *pgx.Conn) error {
	const forWriting = 0x20000
	from := c.rng.IntN(objectCells)
	x := cellWrite{s, from, from + 1 + c.rng.IntN(objectCells-from), s.value}
	var steps func(context.Context, *pgx.Conn) error
	switch n := c.rng.IntN(16); {
	case n == 0:
		o.unlinks = append(o.unlinks, s)
		return statements(`SELECT lo_unlink(%d)`, o.oid)
	case n == 1:
		return statements(`GRANT SELECT ON LARGE OBJECT %d TO PUBLIC`, o.oid)
	case n < 4:
		x.to, x.fill = objectCells, 0
		steps = statements(`SELECT lo_truncate(lo_open(%d, %d), %d)`, o.oid, forWriting, from*cellBytes)
	case n < 8:
		steps = statements(`SELECT lo_open(%d, %d); SELECT lo_lseek(0, %d, 0); SELECT lowrite(0, '\x%x')`, o.oid, forWriting, from*cellBytes, x.bytes())
	default:
		steps = statements(`SELECT lo_put(%d, %d, '\x%x')`, o.oid, from*cellBytes, x.bytes())
	}
	o.writes = append(o.writes, x)
	return steps
}

// createByNumber calls lo_creat by its built-in OID, as old drivers do. The gateway must refuse that.
func (w *largeObjects) createByNumber(ctx context.Context, c *client, s *stamp) {
	const loCreat = 957
	w.run.stamps.transact(ctx, c, s, "large objects", func(ctx context.Context, conn *pgx.Conn) error {
		server := conn.PgConn()
		server.Frontend().Send(&pgproto3.FunctionCall{Function: loCreat, Arguments: [][]byte{[]byte("-1")}})
		err := server.Frontend().Flush()
		for err == nil {
			var answer pgproto3.BackendMessage
			answer, err = server.ReceiveMessage(ctx)
			switch answer.(type) {
			case *pgproto3.FunctionCallResponse:
				w.run.violate("a gateway has passed on a call of lo_creat by its built-in OID, which writes in one region only")
			case *pgproto3.ReadyForQuery:
				return errRollBack
			}
		}
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == "0A000" {
			w.run.count("calls by built-in OIDs refused", 1)
		}
		server.Close(ctx)
		return err
	})
}

func (w *largeObjects) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	for _, o := range w.objects {
		var content []byte
		err := conn.QueryRow(ctx, `SELECT lo_get(oid) FROM pg_largeobject_metadata WHERE oid = $1::bigint::oid`, o.oid).Scan(&content)
		if err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
		exists, unlinked := err == nil, slices.ContainsFunc(o.unlinks, func(s *stamp) bool { return s.there })
		if exists == unlinked {
			r.violate("large object %d exists: %t, and was unlinked: %t", o.oid, exists, unlinked)
		} else if exists {
			o.checkCells(r, content)
		}
	}
	return nil
}

// checkCells wants each cell to have the value of a committed write that no other has followed.
func (o *largeObject) checkCells(r *run, content []byte) {
	content = append(content, make([]byte, objectCells*cellBytes)...) // what is truncated counts as 0
	for cell := range objectCells {
		covering := slices.DeleteFunc(slices.Clone(o.writes), func(x cellWrite) bool { return !x.there || cell < x.from || cell >= x.to })
		var possible []int64
		for _, x := range covering {
			if !slices.ContainsFunc(covering, func(later cellWrite) bool { return x.precedes(later.stamp) }) {
				possible = append(possible, x.fill)
			}
		}
		if has := int64(binary.BigEndian.Uint64(content[cell*cellBytes:])); !slices.Contains(possible, has) {
			r.violate("large object %d has the write of stamp %d at byte %d, instead of one of %v", o.oid, has, cell*cellBytes, possible)
			return
		}
	}
}
