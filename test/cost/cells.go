package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// tableKinds are the rows of the grid. In a definition # stands for the table's name. Each table has the columns id, k and payload.
var tableKinds = []struct{ name, definition, payload string }{
	{"serial", "CREATE TABLE # (id bigserial PRIMARY KEY, k int, payload text)", smallValue},
	{"identity", "CREATE TABLE # (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, k int, payload text)", smallValue},
	{"generated", "CREATE TABLE # (id bigserial PRIMARY KEY, k int, payload text, folded text GENERATED ALWAYS AS (lower(payload)) STORED)", smallValue},
	{"partitioned", "CREATE TABLE # (id bigserial PRIMARY KEY, k int, payload text) PARTITION BY RANGE (id); CREATE TABLE #_rest PARTITION OF # DEFAULT", smallValue},
	{"keyless", "CREATE TABLE # (id bigserial, k int, payload text); CREATE INDEX ON # (id)", smallValue},
	{"referring", "CREATE TABLE # (id bigserial PRIMARY KEY, k int DEFAULT 1 REFERENCES branches, payload text)", smallValue},
	{"triggered", "CREATE TABLE # (id bigserial PRIMARY KEY, k int, payload text); CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON # FOR EACH ROW EXECUTE FUNCTION stamp()", smallValue},
	{"large", "CREATE TABLE # (id bigserial PRIMARY KEY, k int, payload text); ALTER TABLE # ALTER payload SET STORAGE EXTERNAL", strings.Repeat("x", 10_000)},
}

var smallValue = strings.Repeat("x", 100)

const (
	copies       = 3 // of each kind of table: the first write to the first also fills the session's caches
	copiedRows   = 20
	memoryTables = 18
)

const fillCounted = "INSERT INTO counted (payload) SELECT 'x' FROM generate_series(1, 2000)"

// gridSchema returns the statements that create the grid's tables.
func gridSchema() []string {
	statements := []string{
		"CREATE TABLE branches (bid int PRIMARY KEY, balance int, filler char(88)) WITH (fillfactor = 50)",
		"CREATE TABLE tellers (tid int PRIMARY KEY, bid int, balance int, filler char(84)) WITH (fillfactor = 50)",
		"CREATE TABLE accounts (aid int PRIMARY KEY, bid int, balance int, filler char(84)) WITH (fillfactor = 50)",
		"CREATE TABLE history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22))",
		"INSERT INTO branches SELECT g, 0 FROM generate_series(1, 5000) g",
		"INSERT INTO tellers SELECT g, 1, 0 FROM generate_series(1, 5000) g",
		"INSERT INTO accounts SELECT g, 1, 0, '' FROM generate_series(1, 5000) g",
		"CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.k := 1; RETURN NEW; END'",
		"CREATE SCHEMA eu", "CREATE TABLE eu.counted (id bigserial PRIMARY KEY, payload text NOT NULL)",
	}
	for _, kind := range tableKinds {
		for i := range copies {
			statements = append(statements, strings.Split(strings.ReplaceAll(kind.definition, "#", fmt.Sprint(kind.name, "_", i)), "; ")...)
		}
		statements = append(statements, fmt.Sprintf("INSERT INTO %s_0 (payload) SELECT 'x' FROM generate_series(1, 2000)", kind.name))
	}
	for i := range memoryTables {
		statements = append(statements, fmt.Sprintf("CREATE TABLE remembered_%d (id int)", i))
	}
	return append(statements, fillCounted, "INSERT INTO eu.counted (payload) SELECT 'x' FROM generate_series(1, 2000)",
		"GRANT USAGE ON SCHEMA eu TO "+ordinaryRole, "GRANT ALL ON ALL TABLES IN SCHEMA public, eu TO "+ordinaryRole,
		"GRANT ALL ON ALL SEQUENCES IN SCHEMA public, eu TO "+ordinaryRole, "VACUUM ANALYZE")
}

// firstDraws returns statements that use the sequences of the empty tables. So no marks come with a session's first write to these.
func firstDraws() (statements []string) {
	for _, kind := range tableKinds {
		for i := 1; i < copies; i++ {
			statements = append(statements, fmt.Sprintf("INSERT INTO %s_%d (payload) VALUES ('x')", kind.name, i))
		}
	}
	return statements
}

// cell is a kind of work, whose instructions are counted in a database with Quorate and in one without.
type cell struct {
	name  string
	count func(ctx context.Context, m *markedSession) (float64, error)
}

// repeated returns the cell of work that a session has done before. The sixth run of a statement makes its generic plan.
func repeated(name string, do step) cell {
	return cell{name, func(ctx context.Context, m *markedSession) (float64, error) { return m.least(ctx, do, 7, 4, 1) }}
}

// prepared returns a step that runs prepared statements. Those with a parameter get the step's number.
func prepared(statements ...string) step {
	return func(ctx context.Context, conn *pgconn.PgConn, n int) error {
		names := conn.CustomData() // by the statements' texts
		for _, sql := range statements {
			name, known := names[sql].(string)
			if !known {
				name = fmt.Sprint("s", len(names))
				if _, err := conn.Prepare(ctx, name, sql, nil); err != nil {
					return fmt.Errorf("%.80s: %w", sql, err)
				}
				names[sql] = name
			}
			var values [][]byte
			if strings.Contains(sql, "$1") {
				values = [][]byte{[]byte(strconv.Itoa(n))}
			}
			tag, err := conn.ExecPrepared(ctx, name, values, nil, nil).Close()
			if err != nil {
				return fmt.Errorf("%.80s: %w", sql, err)
			}
			if tag.Update() && tag.RowsAffected() != 1 {
				return fmt.Errorf("%.80s has changed %d rows", sql, tag.RowsAffected())
			}
		}
		return nil
	}
}

const insertInShard = "INSERT INTO eu.counted (payload) VALUES (repeat('x', 100))"

var (
	// usualCells are counted in every state of the cluster.
	usualCells = []cell{insertCell, tpcbCell}

	insertCell  = repeated("insert", prepared(insertRow))
	inShardCell = repeated("insert_in_shard", prepared(insertInShard))
	tpcbCell    = repeated("tpcb", prepared("BEGIN",
		"UPDATE accounts SET balance = balance + 7 WHERE aid = $1", "SELECT balance FROM accounts WHERE aid = $1",
		"UPDATE tellers SET balance = balance + 7 WHERE tid = $1", "UPDATE branches SET balance = balance + 7 WHERE bid = $1",
		"INSERT INTO history VALUES ($1, $1, $1, 7, CURRENT_TIMESTAMP)", "END"))
)

// tableCells returns the four kinds of work for each kind of table.
func tableCells() (cells []cell) {
	for _, kind := range tableKinds {
		insertInto := func(i int) string {
			return fmt.Sprintf("INSERT INTO %s_%d (payload) VALUES ('%s')", kind.name, i, kind.payload)
		}
		firstWrites := func(ctx context.Context, m *markedSession) (float64, error) {
			before := m.steps
			return m.least(ctx, func(ctx context.Context, conn *pgconn.PgConn, n int) error {
				_, err := conn.ExecParams(ctx, insertInto(n-before-1), nil, nil, nil, nil).Close()
				return err
			}, 1, copies-1, 1)
		}
		copyRows := func(ctx context.Context, conn *pgconn.PgConn, _ int) error {
			_, err := conn.CopyFrom(ctx, strings.NewReader(strings.Repeat(kind.payload+"\n", copiedRows)), fmt.Sprintf("COPY %s_0 (payload) FROM STDIN", kind.name))
			return err
		}
		cells = append(cells,
			cell{kind.name + "_first_write", firstWrites},
			repeated(kind.name+"_insert", prepared(insertInto(0))),
			repeated(kind.name+"_update", prepared(fmt.Sprintf("UPDATE %s_0 SET payload = '%s' WHERE id = $1", kind.name, kind.payload))),
			cell{kind.name + "_copy", func(ctx context.Context, m *markedSession) (float64, error) {
				n, err := m.least(ctx, copyRows, 1, 3, 1)
				return n / copiedRows, err
			}})
	}
	return cells
}
