package conversations

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// statement is SQL with the values of its parameters, which are all of type text.
type statement struct {
	sql     string
	args    []string
	lastMax int  // the last argument may grow to so many bytes
	selects bool // it is a SELECT that cannot fail by itself, so its portal may be resumed
}

// inlined returns the statement with literals in place of its parameters.
func (s statement) inlined() string {
	sql := s.sql
	for i, arg := range s.args {
		sql = strings.ReplaceAll(sql, fmt.Sprint("$", i+1), "'"+arg+"'")
	}
	return sql
}

// preparable reports whether PREPARE takes the statement.
func (s statement) preparable() bool {
	return s.selects || strings.HasPrefix(s.sql, "INSERT")
}

func plain(format string, args ...any) statement { return statement{sql: fmt.Sprintf(format, args...)} }

func selecting(format string, args ...any) statement {
	return statement{sql: fmt.Sprintf(format, args...), selects: true}
}

// schemas each have a table names, whose rows name the schema. The last one becomes a shard.
var schemas = []string{"one", "two", shard}

const (
	// The gateway must not learn the names of the settings from the statement that shows them.
	// A setting without a value may be missing after a move, instead of empty.
	showSettings = "SELECT array_agg(coalesce(current_setting('app.' || n, true), '') ORDER BY n), current_setting('search_path'), " +
		"current_setting('work_mem'), current_user FROM unnest('{a,b,c,d}'::text[]) n"
	showStatements = "SELECT count(*), md5(string_agg(concat(name, parameter_types, from_sql), ',' ORDER BY name)) FROM pg_prepared_statements"
)

func (s *session) showRows() statement {
	return selecting("SELECT count(*), sum(n), sum(hashtext(v)) FROM %s", s.table)
}

// drawStatement returns one that suits the state of the transaction, most of the time.
func (s *session) drawStatement() statement {
	r := s.random
	switch {
	case s.status == 'E' && !oneIn(r, 4):
		return plain("%s", pick(r, "ROLLBACK", "ROLLBACK", "COMMIT", "ROLLBACK TO s", "ROLLBACK AND CHAIN"))
	case s.status == 'T' && oneIn(r, 4):
		return plain("%s", pick(r, "COMMIT", "COMMIT", "END", "ROLLBACK", "COMMIT AND CHAIN", "SAVEPOINT s", "SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"))
	}
	return pick(r, s.drawRead, s.drawRead, s.drawRead, s.drawWrite, s.drawWrite, s.drawSetter, s.drawSetting, s.drawBegin, s.drawOther)()
}

func (s *session) drawBegin() statement {
	return plain("%s", pick(s.random, "BEGIN", "BEGIN", "BEGIN", "START TRANSACTION", "BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN READ ONLY"))
}

// answerSize returns the size of a value that the server is to send.
func (s *session) answerSize() int {
	return pick(s.random, 3, drawSize(s.random, sizeMax))
}

func (s *session) drawRead() statement {
	r := s.random
	switch r.IntN(10) {
	case 0:
		return statement{sql: "SELECT md5($1), v FROM names ORDER BY n", args: []string{"p"}, lastMax: 4 * statementMax, selects: true}
	case 1:
		return statement{sql: "SELECT $1::text", args: []string{"p"}, lastMax: statementMax, selects: true}
	case 2:
		return selecting("SELECT repeat('a', %d)", s.answerSize())
	case 3:
		return selecting("SELECT generate_series(1, %d)", pick(r, 0, 5, 5, drawCount(r, 2048)))
	case 4:
		list := make([]string, pick(r, 2, drawCount(r, 1024)))
		for i := range list {
			list[i] = strconv.Itoa(2 * i)
		}
		return selecting("SELECT v FROM names WHERE n IN (%s)", strings.Join(list, ", "))
	case 5:
		return pick(r, selecting(showSettings), selecting(showSettings), s.showRows())
	case 6:
		return selecting("SELECT v FROM %s", pick(r, "one.newest", "one.newest()", fmt.Sprint("one.made", s.world.changes-1-r.IntN(2))))
	case 7:
		return selecting("SELECT a.v, b.v FROM names a JOIN %s.names b USING (n) ORDER BY n", pick(r, schemas...))
	}
	return selecting("SELECT v FROM %snames ORDER BY n", pick(r, "", "", pick(r, schemas...)+"."))
}

func (s *session) drawWrite() statement {
	r := s.random
	if s.reads {
		return s.drawRead()
	}
	switch n := r.IntN(50); r.IntN(8) {
	case 0:
		return plain("UPDATE %s SET v = md5(v) WHERE n = %d RETURNING n", s.table, n)
	case 1:
		return plain("DELETE FROM %s WHERE n %% 7 = %d OR octet_length(v) > 1000", s.table, n%7)
	case 2:
		return plain("INSERT INTO %s SELECT %d, min(v) FROM names RETURNING repeat('r', %d)", s.table, n, s.answerSize())
	case 3:
		return selecting("SELECT n FROM %s WHERE n = %d FOR UPDATE", s.table, n)
	case 4:
		return plain("INSERT INTO %s VALUES (%d, 'checked at once or at the end')", s.table, pick(r, -1, 1000))
	}
	return statement{sql: fmt.Sprintf("INSERT INTO %s VALUES ($1::text::int, $2)", s.table), args: []string{strconv.Itoa(r.IntN(50)), "v"}, lastMax: 64 << 10}
}

func (s *session) drawCustomSetting() (name, value string) {
	return "app." + pick(s.random, "a", "b", "c", "d"), fmt.Sprint("v", s.random.IntN(1000))
}

// drawSetter returns a call of set_config.
func (s *session) drawSetter() statement {
	name, value := s.drawCustomSetting()
	call := statement{args: []string{name, value}, lastMax: 64 << 10, selects: true}
	switch kind := s.random.IntN(6); {
	case kind == 0:
		call.sql = "SELECT set_config($1, $2, true)"
	case kind == 1 || !s.namesSettings:
		call.sql, call.args = fmt.Sprintf("SELECT set_config('%s', $1, false)", name), []string{value}
	case kind == 2:
		call.sql, call.args, call.lastMax = "SELECT set_config($1, $2, false)", []string{"search_path", s.drawPath()}, 0
	default:
		call.sql = "SELECT set_config($1, $2, false)"
	}
	return call
}

func (s *session) drawPath() string {
	return pick(s.random, schemas...) + pick(s.random, "", ", "+pick(s.random, schemas...))
}

func (s *session) drawSetting() statement {
	r := s.random
	name, value := s.drawCustomSetting()
	set := pick(r, "SET", "SET", "SET LOCAL")
	return pick(r, plain("%s search_path = %s", set, s.drawPath()), plain("%s search_path = %s", set, s.drawPath()), plain("%s %s = %s", set, name, value),
		plain("%s application_name = %s", set, value), plain("%s work_mem = %d", set, 4000+r.IntN(100)), plain("%s ROLE %s", set, pick(r, "NONE", clerk)),
		plain("%s quorate.read = '%s'", set, pick(r, "local", "own", "bounded:1s", "linearizable")),
		plain("RESET %s", pick(r, name, "search_path", "quorate.read", "ALL")))
}

// drawOther returns an error, a notice, or a rarer command.
func (s *session) drawOther() statement {
	r := s.random
	return pick(r, plain(""), plain("-- nothing\n"), plain("SELEC 1"), plain("SELECT 1/(3 - n) FROM generate_series(1, 5) n"), plain("TABLE missing"),
		plain("SELECT repeat('e', %d)::int", s.answerSize()), plain("DO $$BEGIN RAISE NOTICE '%%', repeat('n', %d); END$$", s.answerSize()),
		plain("COPY (SELECT n, repeat(v, %d) FROM names ORDER BY n) TO STDOUT", 1+s.answerSize()/9), plain("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"),
		plain("DECLARE c CURSOR FOR SELECT v FROM names ORDER BY n"), plain("FETCH 2 c"), plain("CLOSE ALL"), plain("SHOW search_path"), plain(showStatements))
}

// drawSQLPrepared returns PREPARE, EXECUTE or DEALLOCATE. The last two also name statements that the protocol has prepared.
func (s *session) drawSQLPrepared() statement {
	r := s.random
	if !s.preparesInSQL {
		return s.drawStatement()
	}
	if len(s.prepared) == 0 || oneIn(r, 3) {
		inner := s.drawStatement()
		for !inner.preparable() {
			inner = s.drawRead()
		}
		types := ""
		if len(inner.args) > 0 {
			types = " (" + strings.Join(slices.Repeat([]string{"text"}, len(inner.args)), ", ") + ")"
		}
		return plain("PREPARE %s%s AS %s", s.remember(inner), types, inner.sql)
	}
	switch i := r.IntN(len(s.prepared)); {
	case oneIn(r, 40):
		s.prepared = nil
		return plain("%s", pick(r, "DEALLOCATE ALL", "DISCARD ALL"))
	case oneIn(r, 3) || !s.prepared[i].preparable():
		return plain("DEALLOCATE %s", s.forget(i))
	case len(s.prepared[i].args) > 0:
		return plain("EXECUTE %s ('%s')", s.prepared[i].name, strings.Join(s.prepared[i].args, "', '"))
	default:
		return plain("EXECUTE %s", s.prepared[i].name)
	}
}
