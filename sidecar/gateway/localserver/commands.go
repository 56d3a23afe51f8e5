package localserver

import (
	"context"
	"fmt"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/catalog"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/databasecommand"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
	"quorate/sidecar/shard/database"
)

// prepareWithin bounds the preparation of a command on a database.
const prepareWithin = 2 * time.Minute

var errCancelled = &pgconn.PgError{Code: refusal.CodeCancelled, Message: "canceling statement due to user request"}

// errUnreported refuses a relation whose definition would reach the log only after its COMMIT has returned.
var errUnreported = &pgconn.PgError{Code: refusal.CodeNotSupported, Message: "cannot replicate a table or materialized view that is created within EXPLAIN ANALYZE",
	Hint: "Explain the query alone, or create a temporary table."}

// commands prepares those of one session that create, drop or rename a database.
type commands struct {
	local    *Server
	key      pgwire.CancelKey
	database string // of the session
	writes   bool

	replicated bool // the session's database is
}

// prepare implements databasecommand.PrepareFunc.
func (c commands) prepare(ctx context.Context, command sqltext.DatabaseCommand) (prepared databasecommand.Prepared, err error) {
	if command.Verb == sqltext.CreateByExplain {
		if c.replicated {
			return prepared, errUnreported
		}
		return prepared, nil
	}
	h := c.local
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	h.preparing.Store(c.key, cancel)
	defer h.preparing.Delete(c.key)
	ctx, stop := context.WithTimeout(ctx, prepareWithin)
	defer stop()
	if prepared.End, err = c.makeWay(ctx, command); err == nil {
		prepared.Warning = c.warning(command)
		prepared, err = c.expect(ctx, command, prepared)
	}
	if context.Cause(ctx) != error(errCancelled) {
		return prepared, err
	}
	if prepared.End != nil {
		prepared.End()
	}
	return databasecommand.Prepared{}, errCancelled
}

// cancelPreparation interrupts that of a session, if there is one.
func (h *Server) cancelPreparation(key pgwire.CancelKey) {
	if cancel, found := h.preparing.Load(key); found {
		cancel.(context.CancelCauseFunc)(errCancelled)
	}
}

// makeWay returns the region's refusal of a command, or has the region release the database that the command needs for itself.
func (c commands) makeWay(ctx context.Context, command sqltext.DatabaseCommand) (end func(), err error) {
	h, creates := c.local, command.Verb == sqltext.CreateDatabase
	databases, shards := h.databases.Load(), h.leaders.Joined()
	switch {
	case databases == nil || shards == nil || !utf8.ValidString(command.Name+command.Template+command.Tablespace+command.Encoding+fmt.Sprint(command.Locale)):
		return nil, nil
	case command.Verb == sqltext.AlterDatabase:
		return (*databases).PrepareChange(ctx, command.Name, command.Access)
	case !creates && command.Name == c.database: // the server refuses that
		return nil, nil
	case shards.TakesWrites(routing.MainShard):
	case !c.writes || h.isLocal(command.Name): // as on a direct connection
		return nil, nil
	default:
		return nil, &pgconn.PgError{Code: refusal.CodeReadOnly, Message: fmt.Sprintf("region %s cannot create, drop or rename a database: it does not lead shard main", h.region),
			Hint: "Connect to database postgres through listen.postgres, and run the command there. If you have, the leader is changing: repeat the command."}
	}
	release := database.Release{Name: command.Name, Process: c.key.Process, Force: command.Force, NewName: command.NewName}
	if creates {
		err := (*databases).CheckCreation(ctx, database.Creation{Name: command.Name, Template: command.Template, Tablespace: command.Tablespace, Encoding: command.Encoding, Locale: command.Locale, Access: command.Access})
		if err != nil || command.Template == "" {
			return nil, err
		}
		release.Name, release.Copy = command.Template, true
	}
	if h.isLocal(release.Name) {
		return nil, nil
	}
	unbar := h.pool.bar(release.Name)
	takeBack, err := (*databases).ReleaseDatabase(ctx, release)
	if err != nil {
		unbar()
		return nil, err
	}
	return sync.OnceFunc(func() { takeBack(); unbar() }), nil
}

// expect adds to the preparation of a CREATE DATABASE that the region replicates the database before the client gets its
// answer. After an error the preparation has ended.
func (c commands) expect(ctx context.Context, command sqltext.DatabaseCommand, prepared databasecommand.Prepared) (databasecommand.Prepared, error) {
	databases := c.local.connected()
	if command.Verb != sqltext.CreateDatabase || databases == nil || !utf8.ValidString(command.Name) {
		return prepared, nil
	}
	returnTemplate := prepared.End
	if returnTemplate == nil {
		returnTemplate = func() {}
	}
	arrival, err := databases.ExpectCreation(ctx, command.Name, c.key.Process)
	if err != nil {
		returnTemplate()
		return databasecommand.Prepared{}, err
	}
	if arrival != nil {
		prepared.Finish = func() error { returnTemplate(); return arrival.Finish() }
		prepared.End = func() { returnTemplate(); arrival.End() }
	}
	return prepared, nil
}

// warning tells a client that its command concerns a database which is not replicated; nil: it does not.
func (c commands) warning(command sqltext.DatabaseCommand) []byte {
	h := c.local
	tag := map[sqltext.DatabaseVerb]string{sqltext.CreateDatabase: "CREATE DATABASE", sqltext.DropDatabase: "DROP DATABASE", sqltext.RenameDatabase: "ALTER DATABASE"}[command.Verb]
	_, further := h.listed(func(d catalog.Database) bool { return d.Name == command.Name })
	if databases := h.connected(); tag == "" || further || databases != nil && !databases.IsLocalDatabase(command.Name) {
		return nil
	}
	hint := "A database of this name is local: see docs/guides/databases.md."
	if command.Verb == sqltext.RenameDatabase {
		hint = "A local database stays local under its new name, until you run paxosctl database replicate: see docs/guides/databases.md."
	}
	warning, _ := (&pgproto3.NoticeResponse{Severity: "WARNING", SeverityUnlocalized: "WARNING", Code: refusal.CodeWarning,
		Message: fmt.Sprintf("%s changes only the server of region %s", tag, h.region),
		Hint:    hint}).Encode(nil) // only a message of gigabytes fails
	return warning
}
