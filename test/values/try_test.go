package values

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/test/spelling"
)

// steps is the number of steps in a try, after its tables are made and filled.
const steps = 14

// try is the play of one seed.
type try struct {
	*world
	generator
	schema, owner string
	sessions      map[string]*pgx.Conn
	transcript    []string
	definitions   []string // the schema changes that have taken effect
}

// The sessions of a try. Both of the others act between the statements of the first.
const client, neighbour, replica = "", "neighbour", "replica"

// play plays a seed, and reports its failure.
func (w *world) play(seed uint64) {
	y := &try{world: w, generator: generator{Rand: rand.New(rand.NewPCG(seed, 0)), theme: theme(seed % themes), oldest: w.oldest}, schema: fmt.Sprint("seed", seed), sessions: map[string]*pgx.Conn{}}
	y.style = spelling.Style{Seed: seed, Names: []string{"own", "touch"}}
	y.owner = one(&y.generator, []string{superuser, ordinaryRole})
	err := errors.New("the test has ended during the try")
	defer func() { // This also runs after t.Fatal.
		if err != nil {
			what := fmt.Sprintf("-values.seed=%d -values.seeds=1 -values.leader=%s", seed, w.leader)
			w.fail(w.t, what, err, append([]string{"as " + y.owner + ":"}, y.transcript...))
		}
	}()
	err = y.play()
	for _, conn := range y.sessions {
		conn.Close(w.t.Context())
	}
	if err == nil {
		err = w.incident()
	}
	if err == nil {
		w.passed = append(w.passed, y.schema)
	} else if w.Objections() == nil {
		w.drop(y.schema)
	}
}

func (y *try) play() error {
	followers := y.Others(y.leader)
	prompt, release := followers, func() {}
	if y.chance(3) {
		late := y.IntN(len(followers))
		prompt, release = slices.Delete(slices.Clone(followers), late, late+1), y.holdBack(followers[late])
		defer release()
	}
	if err := y.define(client, "CREATE SCHEMA "+y.schema+"; "+objects); err != nil {
		return err
	}
	castLies := y.owner == superuser && y.chance(3) && !*honest
	if castLies {
		y.define(client, lyingCast)
	}
	if y.chance(3) {
		y.run(client, y.fill("SET TimeZone = '{Asia/Tokyo|America/St_Johns}'; SET DateStyle = '{ISO|SQL, DMY}'"))
	}
	for wanted, made, failed := 2+y.IntN(2), 0, 0; made < wanted; {
		if y.changeSchema(client, strings.Join(y.createTable(), "; ")) == nil {
			made++
		} else if failed++; failed > 50 {
			return errors.New("no table can be created")
		}
	}
	y.fillTables()
	if y.theme == unvalidated {
		y.changeSchema(client, y.violation())
	}
	for range steps {
		if err := y.judge(y.schema, prompt); err != nil {
			return err
		}
		y.step()
	}
	if castLies {
		y.run(client, "DROP CAST (text AS uuid)")
	}
	release()
	return y.judge(y.schema, followers)
}

// holdBack keeps a follower's replay waiting for a lock, until release is called or replay loses its patience.
func (y *try) holdBack(region string) (release func()) {
	ctx, conn := y.t.Context(), y.Connect(region)
	if _, err := conn.Exec(ctx, "BEGIN; LOCK judge.gate IN SHARE MODE"); err != nil {
		y.t.Fatalf("hold %s back: %v", region, err)
	}
	y.Exec(y.leader, "INSERT INTO judge.gate VALUES (1)")
	y.transcript = append(y.transcript, "-- "+region+" is held back until the end")
	return func() { conn.Close(ctx) }
}

func (y *try) fillTables() {
	for _, t := range y.tables {
		if !t.Partition {
			y.run(client, y.insert(&t, 12, false))
		}
	}
}

// step has one schema change that commits by itself, or one transaction with all kinds of statements, or a few writes.
func (y *try) step() {
	session := client
	if y.chance(7) {
		session = replica
	}
	switch n := y.IntN(14); {
	case n < 7 && (y.theme != staleValues || n < 5):
		for range 3 { // until one is accepted
			if y.changeSchema(session, y.schemaChange()) == nil {
				break
			}
		}
	case n == 7:
		if y.run(session, y.truncate()) == nil {
			y.fillTables()
		}
	case n > 7 && n < 11:
		y.transaction(session)
	default:
		for range 2 + y.IntN(4) {
			y.run(session, y.write(y.chance(12)))
		}
	}
}

func (y *try) transaction(session string) {
	large := y.chance(3)
	y.run(session, y.fill("BEGIN{||| ISOLATION LEVEL REPEATABLE READ}"))
	saved, atBegin, atSavepoint := false, len(y.definitions), 0
	rollBack := func() {
		y.run(session, "ROLLBACK TO s")
		y.definitions = y.definitions[:atSavepoint]
		y.readTables(session)
	}
	for range 3 + y.IntN(5) {
		var err error
		switch n := y.IntN(12); {
		case n == 0:
			err = y.changeSchema(session, y.schemaChange())
		case n == 1:
			err = y.run(session, y.block(large))
		case n == 2:
			y.run(neighbour, y.write(false))
		case n == 3 && y.chance(3):
			err = y.run(session, y.truncate())
		case n < 6 && !saved:
			saved, atSavepoint = y.run(session, "SAVEPOINT s") == nil, len(y.definitions)
		case n < 6:
			rollBack()
		default:
			err = y.run(session, y.write(large && y.chance(2)))
		}
		if err != nil {
			if !saved {
				break
			}
			rollBack()
		}
	}
	end, failed := y.fill("{COMMIT|COMMIT|COMMIT|COMMIT|COMMIT|ROLLBACK}"), y.session(session).PgConn().TxStatus() == 'E'
	if y.run(session, end) != nil || failed || end == "ROLLBACK" {
		y.definitions = y.definitions[:atBegin]
	}
	y.readTables(session)
}

func (y *try) session(name string) *pgx.Conn {
	if y.sessions[name] != nil {
		return y.sessions[name]
	}
	cfg, err := pgx.ParseConfig(y.DSN(y.leader))
	if err != nil {
		y.t.Fatal(err)
	}
	cfg.User = y.owner
	cfg.RuntimeParams["search_path"] = y.schema + ", lies"
	cfg.RuntimeParams["statement_timeout"] = fmt.Sprint(hangsAfter.Milliseconds())
	switch name {
	case neighbour: // It would wait for the client for good.
		cfg.RuntimeParams["lock_timeout"] = "50ms"
	case replica:
		cfg.User, cfg.RuntimeParams["role"], cfg.RuntimeParams["session_replication_role"] = superuser, y.owner, "replica"
	}
	if y.sessions[name], err = pgx.ConnectConfig(y.t.Context(), cfg); err != nil {
		y.t.Fatal(err)
	}
	return y.sessions[name]
}

// define runs a schema change, and remembers it.
func (y *try) define(session, sql string) error {
	err := y.run(session, sql)
	if err == nil {
		y.definitions = append(y.definitions, sql)
	}
	return err
}

func (y *try) changeSchema(session, sql string) error {
	if y.isUnknown(sql) {
		y.tally.unknown++
		return errUnknownCommand
	}
	err := y.define(session, sql)
	if err == nil {
		y.tally.schemaChanges++
		y.readTables(session)
	}
	return err
}

// readTables tells the generator what a session sees.
func (y *try) readTables(session string) {
	rows, _ := y.session(session).Query(y.t.Context(), tablesSQL) // CollectRows returns the error.
	var err error
	if y.tables, err = pgx.CollectRows(rows, pgx.RowToStructByPos[table]); err != nil {
		y.t.Fatalf("list the tables: %v", err)
	}
}

var figures = regexp.MustCompile(`\d+`)

// run runs a statement, and adds it to the transcript. A statement may fail, but must not end its session or hang.
func (y *try) run(session, sql string) (err error) {
	conn := y.session(session).PgConn()
	rows := copyRows(sql)
	if sql = y.style.Respell(sql); rows != nil {
		_, err = conn.CopyFrom(y.t.Context(), bytes.NewReader(rows), sql)
	} else {
		_, err = conn.Exec(y.t.Context(), sql).ReadAll()
	}
	if session != client {
		sql = "/* " + session + " */ " + sql
	}
	if y.tally.statements++; err == nil {
		y.tally.accepted++
		y.transcript = append(y.transcript, sql+";")
		return nil
	}
	y.transcript = append(y.transcript, fmt.Sprintf("-- %s: %v", sql, err))
	const cancelled, lockNotAvailable = "57014", "55P03"
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || conn.IsClosed() || pg.Code == cancelled && session != neighbour || strings.HasPrefix(pg.Code, "XX") && strings.Contains(pg.Where, "quorate") {
		y.t.Fatalf("%s: %v", sql, errors.Join(err, y.incident()))
	}
	if strings.Contains(pg.Message, "cannot replicate") || strings.Contains(pg.Where, "quorate") && pg.Code != lockNotAvailable {
		y.tally.errors[pg.Code+" "+figures.ReplaceAllString(pg.Message, "N")]++
	}
	return err
}
