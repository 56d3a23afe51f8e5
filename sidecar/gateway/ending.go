package gateway

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// farewell is the last that the client gets. broken says that the server may have said more than arrived here.
//
// A cancelled request also gets its ReadyForQuery. asyncpg waits for that even after its connection has ended.
func (s *session) farewell(broken bool) {
	s.mu.Lock()
	cancelled := s.cancelled && !s.track.Gone()
	s.mu.Unlock()
	if s.sayWhy(broken); cancelled {
		_ = s.tell(pgwire.Frame(pgwire.ReadyForQuery, []byte{tracker.Idle})) // the client may be gone
	}
}

// sayWhy tells the client why its session ends, where the server did not.
func (s *session) sayWhy(broken bool) {
	s.mu.Lock()
	why, t, b, leader := s.why, s.track, s.backend, s.leader
	var outcome tracker.Plan
	if s.keeping != nil && t.Due() {
		outcome = s.keeping.outcome
	}
	var unkept *unkeptError
	if s.keeping != nil {
		unkept = s.keeping.unkept
	}
	settled := outcome.Committed || outcome.Absent
	var withheld []byte
	if !settled && (unkept == nil || !unkept.replaced) {
		withheld = t.Withheld()
	}
	silent := t.Gone() || t.MidMessage() || t.ToldError()
	id := t.InDoubt()
	if silent || why != nil || t.Terminated() || !t.Due() || id != "" || s.inquire == nil {
		broken = false
	}
	switch {
	case why != nil:
	case t.InvalidLength():
		why = invalidLength()
	case unkept != nil && unkept.replaced:
		why = leaderMoved(leader)
	case t.Terminated():
		why = struckDown(b.Region)
	default:
		why = lostServer(b.Region)
	}
	heard := t.LastTransaction()
	s.mu.Unlock()
	s.hurry()
	if s.tell(withheld) != nil || silent {
		return
	}
	if broken && !settled {
		if last := s.inquire(leader, b); last != heard {
			id = last
		}
	}
	if settled {
		why = why.Settled(id, outcome.Committed)
	} else if id != "" {
		why = why.InDoubt(id)
	}
	if unkept != nil {
		why = why.Because(fmt.Sprintf("The session could not go on with another server: %v.", unkept))
	}
	s.hurry()
	_ = s.tell(why.Encode()) // the client may be gone
}

const mayHaveCommitted = "A statement that had no answer yet may have been committed."

// ending is a refusal in the middle of a session.
func ending(code, format string, args ...any) *refusal.Error {
	r := refusal.New(code, format, args...)
	r.Detail = mayHaveCommitted
	return r
}

func lostServer(region string) *refusal.Error {
	r := ending(refusal.CodeConnectionFailure, "terminating connection because the server of region %s cannot be reached any more", region)
	r.Hint = "Connect again, and repeat the transaction. If that is not safe, look for its rows first."
	return r
}

// cancelledCommit keeps the client from taking a commit for acknowledged that no majority of the
// regions may have.
func cancelledCommit() *refusal.Error {
	return ending(refusal.CodeConnectionFailure, "terminating connection because its wait in COMMIT was cancelled")
}

func invalidLength() *refusal.Error {
	r := ending(refusal.CodeProtocol, "invalid message length")
	r.Hint = "PostgreSQL accepts less than 1 GiB in one message. Send large values in parts."
	return r
}

func unconfirmed(region string) *refusal.Error {
	return ending(refusal.CodeConnectionFailure, "terminating connection because region %s cannot tell whether a majority of the regions has a commit", region)
}

// struckDown is what the server says itself, unless the session waits in a COMMIT.
func struckDown(region string) *refusal.Error {
	r := ending(refusal.CodeAdminShutdown, "terminating connection due to administrator command")
	r.Hint = "Region " + region + " ends sessions that call nextval for a sequence of a shard led elsewhere or that store a name or setting of a role which is not UTF-8, " +
		"and all sessions when it stops leading. Its sidecar's log has the reason."
	return r
}

func leaderMoved(from routing.Leadership) *refusal.Error {
	what := ""
	if from.Shard != routing.MainShard {
		what = " shard " + from.Shard
	}
	r := ending(refusal.CodeAdminShutdown, "terminating connection because region %s does not lead%s any more", from.Region, what)
	r.Hint = "Connect again: the new session reaches the region that leads."
	return r
}

func typesMoved(to string) *refusal.Error {
	r := ending(refusal.CodeAdminShutdown, "terminating connection because types have other numbers in region %s, which leads now", to)
	r.Hint = "Connect again: the driver may be looking up a type of an earlier result."
	return r
}

// notMoved ends a session that could not follow its leader.
func notMoved(from routing.Leadership, reason error) *refusal.Error {
	why := leaderMoved(from)
	why.Detail = fmt.Sprintf("The session could not continue there: %v.", reason)
	return why
}

// lostTransaction ends a session whose client goes on with a lost transaction in a way that cannot just fail.
func lostTransaction() *refusal.Error {
	r := refusal.New(refusal.CodeAdminShutdown, "terminating connection because its transaction was lost when the leader changed")
	r.Detail, r.Hint = "The transaction was not committed, and the last request was not run.", "Connect again, and repeat the transaction."
	return r
}

func rolesRefused(region string) *refusal.Error {
	r := refusal.New(refusal.CodeNotSupported, "commands on roles, databases and event triggers cannot be replicated from the PostgreSQL server of region %s", region)
	r.Detail = "That server has failed a probe. The command was not run."
	r.Hint = "paxosctl status names the probe. Let a region lead whose server has passed it, or upgrade Quorate."
	return r
}

func calledByNumber() *refusal.Error {
	r := refusal.New(refusal.CodeNotSupported, "a function that writes large objects or logical messages cannot be replicated if it is called by its built-in OID")
	r.Detail = "The function was not called."
	r.Hint = "Use a driver that looks the OID up in pg_proc by the function's name, as libpq and JDBC do, or call the function in SQL."
	return r
}

// slotStays refuses to make a slot on the leader's server, whichever that is. One that is there
// can be read: its client hears of its absence after a change of leader, and may not make
// another one that skips what lies between.
func slotStays() *refusal.Error {
	r := refusal.New(refusal.CodeNotSupported, "a replication slot cannot follow the leader: it belongs to one region's server")
	r.Hint = "For a slot of the whole cluster, run paxosctl slot allow for this role. Or connect to listen.postgres_read of a region: it sends all changes, whichever region leads."
	return r
}

// dismissEvery is the interval at which a drained region looks for sessions that are between two transactions.
const dismissEvery = 50 * time.Millisecond

// Sessions returns how many clients this gateway has.
func (g *Gateway) Sessions() int { return g.sessions.count() }

func (g *Gateway) drained() bool { return g.cfg.Region.Record().Drained(g.cfg.Region.Region) }

func (g *Gateway) drainedRefusal(code, format string) *refusal.Error {
	r := refusal.New(code, format, g.cfg.Region.Region)
	r.Hint = "Connect to another region."
	return r
}

// dismissWhileDrained ends each session between two transactions while the region is drained, until ctx ends.
func (g *Gateway) dismissWhileDrained(ctx context.Context) {
	for {
		changed := g.cfg.Region.Changed()
		var why *refusal.Error
		var again <-chan time.Time
		if g.drained() {
			why, again = g.drainedRefusal(refusal.CodeAdminShutdown, "terminating connection because region %s is drained"), time.After(dismissEvery)
		}
		g.sessions.mu.Lock()
		all := slices.Collect(maps.Values(g.sessions.all))
		g.sessions.mu.Unlock()
		for _, s := range all {
			s.dismiss(why)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
	}
}

// dismiss ends the session if it is between two transactions, and otherwise keeps it from beginning
// another. nil takes that back. A replication connection has no such moment, and ends at once.
func (s *session) dismiss(why *refusal.Error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flow.Dismiss(why != nil)
	switch {
	case why == nil:
		s.changed.Broadcast()
	case s.flow.MayDismiss(s.position()), pgwire.IsReplication(s.request.Parameters):
		s.endLocked(why)
	}
}

// discardAll makes a session as it was after its log-in. As a simple query it also removes the
// unnamed statement.
var discardAll = func() []byte {
	b, err := (&pgproto3.Query{String: "DISCARD ALL"}).Encode(nil)
	if err != nil {
		panic(err) // it is short enough
	}
	return b
}()

// reusable reports whether p, which the client has sent, is its goodbye, and another client may have the session
// after discardAll. The caller holds mu.
func (s *session) reusable(p []byte) bool {
	t := s.track
	return s.backend.Reuse != nil && bytes.Equal(p, pgwire.Goodbye) && t.Status() == tracker.Idle && !t.EverCancelled() &&
		!t.Usage().Sets && !t.Usage().Computed // a custom setting would be empty afterwards, instead of missing
}

// cleared reports whether the server has answered that. The caller holds mu.
func (s *session) cleared() bool { return s.flow.Clearing() && !s.track.Due() }

// passOn keeps the server session for another client, unless that could notice how this one has used it.
func (s *session) passOn() {
	b := s.backend
	b.Detach()
	if conn, ok := b.Conn.(net.Conn); !ok || s.database.traces.Left(conn, s.track.Usage()) {
		b.Close()
		return
	}
	b.Reuse()
}

const (
	comeBack = "Connect again, and repeat the transaction."
	onePhase = "Quorate does not support two-phase commit. Commit in one phase, and reach the other system through an outbox table or the change feed."
	drawn    = "A session forgets the values that it has drawn when it moves to another leader. Use RETURNING, or ask within the same transaction."
)

// These are the hints for errors of the server, by SQLSTATE or by the function that raises them.
// PostgreSQL does not know that there are other regions.
var (
	adviceToWriters = map[string]string{refusal.CodeAdminShutdown: comeBack, "MarkAsPreparing": onePhase, "lastval": drawn, "currval_oid": drawn}
	adviceToReaders = map[string]string{refusal.CodeAdminShutdown: comeBack, refusal.CodeReadOnly: "Sessions on listen.postgres_read are for reads. To write, connect to listen.postgres: it always reaches the region that leads."}
)

// reasonsIn returns what the errors of a session must say if its greeting has that warning. Only the server's
// region knows which databases are replicated.
func reasonsIn(greeting []byte) (reasons map[string]string) {
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		var warning pgproto3.NoticeResponse
		if kind != 'N' || warning.Decode(body) != nil {
			return false
		}
		if why, found := strings.CutPrefix(warning.Message, localserver.ReadOnlySession); found {
			reasons = map[string]string{refusal.CodeReadOnly: why + ". " + warning.Hint}
		}
		return false
	})
	return reasons
}
