package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/state"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// readAfter is how long after a change the gateway reads a session's state. Drivers make several at once.
	readAfter = 200 * time.Millisecond
	// readEvery is the least time between two readings of one session.
	readEvery = 5 * time.Second
	// readWithin is how long a statement of a reading may keep the client waiting.
	readWithin = 5 * time.Second
)

// remember reads the session's state soon, if that may have changed in a way that the tracker cannot follow, or if
// the names that it may have called need pruning. The caller holds session.mu.
func (k *keeping) remember() {
	s := k.session
	if k.willRead || k.refusals >= state.AskTries || !s.track.Unread() && !s.track.Crowded() || s.flow.Ended() {
		return
	}
	k.willRead = true
	pause := max(readAfter, time.Until(k.readAt.Add(readEvery)))
	s.movers.Go(func() {
		select {
		case <-time.After(pause):
			k.read()
		case <-k.life.Done():
		}
	})
}

// read asks the server for the session's state at the end of the running transaction.
func (k *keeping) read() {
	s := k.session
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() {
		s.flow.EndReading()
		s.wake()
		k.willRead, k.readAt = false, time.Now()
		k.remember()
	}()
	s.flow.WantReading()
	for !s.flow.BeginReading(s.position()) {
		if s.flow.Ended() {
			return
		}
		s.changed.Wait()
	}
	ctx, cancel := context.WithTimeout(k.life, askWithin)
	defer cancel()
	conn, q, region := s.askLocked(ctx), s.question(), s.backend.Region
	q.Within, q.Prunes = readWithin, s.track.Crowded()
	s.mu.Unlock()
	was, err := state.Read(conn, q)
	if was == nil {
		s.end(unanswered(region, err))
	} else {
		_ = s.tell(was.Reported) // the client may be gone
	}
	conn.end(was != nil)
	s.mu.Lock()
	if was == nil || script.IsSQLState(err) { // a request to cancel may have hit it
		k.refusals++
		return
	}
	k.state, k.immovable, k.refusals = was, err, 0
	was.Remember(s.track, err != nil)
}

// unanswered ends a session whose server has not answered the gateway in full.
func unanswered(region string, err error) *refusal.Error {
	why := refusal.New(refusal.CodeAdminShutdown, "terminating connection because region %s did not say what the session has", region)
	why.Detail, why.Hint = fmt.Sprintf("Asking it failed: %v.", err), "Connect again."
	return why
}

// A session whose state no other server can be given ends with its server. If a request is open, it first waits
// for the log's verdict, so that its client learns the outcome.

// unkeptError says why the state of a session has ended it.
type unkeptError struct {
	reason   string
	replaced bool // another region is known to lead
}

func (e *unkeptError) Error() string { return e.reason }

func changedUnseen(changer string) string { return changer + " may have changed it unseen" }

// stateObstacle says why no other server can be given the session's state; empty: it can, unless a routine has
// changed it. The caller holds session.mu.
func (k *keeping) stateObstacle() string {
	switch {
	case k.session.track.Unread():
		return "it had changed its state a moment before, in a way that cannot be repeated"
	case k.immovable != nil:
		return k.immovable.Error()
	case k.state.Listens():
		return "it listens"
	}
	return ""
}

// awaitsVerdict reports whether a session with such an obstacle waits for the verdict. One that may hold a lock does
// not, because others can get the lock as soon as another region leads. The caller holds session.mu.
func (k *keeping) awaitsVerdict() bool {
	t := k.session.track
	return t.Due() && !slices.ContainsFunc(sessionLocks, t.Usage().Calls.Has)
}

// admitState returns why the session ends although the next leader would take it. survey is of that leader.
func (r *recovery) admitState(next *routing.Backend, survey *state.Survey) error {
	s := r.session
	answer, loses, err := r.endForState(survey)
	_ = s.tell(answer) // it is true whatever becomes of the session
	if loses {
		r.recallChoice(next)
		s.mu.Lock()
		defer s.mu.Unlock()
		r.why = r.endsWithTransaction(err)
	}
	return err
}

// endForState is admitState. It returns the rest of a successful answer for the client, or that the client has lost its
// transaction.
func (r *recovery) endForState(survey *state.Survey) (answer []byte, loses bool, err error) {
	s := r.session
	last := s.database.routines.Load() // before formerChanger, which is set before this changes
	s.mu.Lock()
	defer s.mu.Unlock()
	calls := &s.track.Usage().Calls
	former := cmp.Or(r.formerChanger, r.greeted.ChangersBefore(survey).Changer(calls))
	if last != nil {
		former = cmp.Or(former, last.ChangersBefore(survey).Changer(calls))
	}
	// To send the request again would repeat that write, and so would a client that is told of a failure.
	writer := survey.ForeignWriter(calls)
	if s.track.Usage().RunsProgram {
		writer = "a program of COPY"
	}
	if writer != "" && r.plan.Attempted {
		return nil, false, &unkeptError{reason: writer + " may have changed another server, which commits by itself", replaced: true}
	}
	reason := r.stateObstacle()
	if changer := cmp.Or(survey.Changer(calls), former); changer != "" {
		reason = changedUnseen(changer)
	}
	if reason == "" {
		return nil, false, nil
	}
	if r.concluded != nil { // with an earlier server
		return nil, false, errors.New(reason)
	}
	trusted := former == "" && !survey.Weakens(calls) // else the log may have a transaction without the tag
	switch action := r.plan.Action; {
	case action == tracker.Succeed && !r.plan.Unconfirmed, action == tracker.Deliver:
		answer = s.track.Conclude(r.plan)
	case action == tracker.Continue && r.plan.FailedBlock, action != tracker.Continue && trusted:
		s.track.Conclude(r.plan)
		return nil, true, errors.New(reason)
	}
	return answer, false, &unkeptError{reason: reason, replaced: true}
}

// A session chooses with config.KeepSetting what becomes of it when its leader fails. The servers keep that setting,
// with all that roles, databases, SET and RESET do to it.
// See docs/decisions/gateway.md#sessions-outlast-the-leader.

// askForTag removes a client's own values of the settings that ask for a tag, and asks for one if the session may be kept.
func (g *Gateway) askForTag(o routing.Request) error {
	maps.DeleteFunc(o.Parameters, func(name, _ string) bool {
		return strings.EqualFold(name, entry.TagSetting) || strings.EqualFold(name, localserver.TagIfChosen)
	})
	value, _ := pgwire.Setting(o.Parameters, config.KeepSetting)
	keep, valid := g.choiceOf(value)
	if !valid {
		r := refusal.New(refusal.CodeInvalidValue, "invalid value for parameter %q: %q", config.KeepSetting, value)
		r.Hint = "It is safe, always or off."
		return r
	}
	switch {
	case !o.Writes || pgwire.IsReplication(o.Parameters) || g.judge() == nil:
	case keep != config.KeepOff:
		o.Parameters[entry.TagSetting] = localserver.WantsTag
	case value == "":
		o.Parameters[localserver.TagIfChosen] = "on"
	}
	return nil
}

// honourChoice returns why the session must end although the next server has its state. loses says that the client
// has lost a transaction.
func (r *recovery) honourChoice(next *routing.Backend, loses bool) error {
	s := r.session
	s.mu.Lock()
	named, ends := slices.Contains(s.track.Usage().Names, config.KeepSetting), s.track.EndsWithTransaction()
	locker := ""
	if r.plan.FailedBlock {
		locker = r.survey.Locker(&s.track.Usage().Calls)
	}
	s.mu.Unlock()
	if !loses && !named && localserver.TaggingIn(next.Greeting).Tag != 0 { // so it has not chosen off at its log-in
		return nil
	}
	value, err := askChoice(next.Conn)
	if err != nil {
		return err
	}
	keep, valid := r.gateway.choiceOf(value)
	r.keep = keep
	switch {
	case locker != "":
		return errors.New(locker + " may have taken an advisory lock")
	case loses && ends:
		return errors.New("its transaction has named an advisory lock, or " + config.KeepSetting)
	case !valid:
		return fmt.Errorf("its %s is none of safe, always and off", config.KeepSetting)
	case keep == config.KeepOff, keep == config.KeepSafe && loses:
		return fmt.Errorf("its %s is %s", config.KeepSetting, keep)
	}
	return nil
}

// recallChoice finds the choice of a session whose state the next server does not get. If that fails, the choice stays unknown.
func (r *recovery) recallChoice(next *routing.Backend) {
	s := r.session
	s.mu.Lock()
	known := r.state.After(s.track)
	s.mu.Unlock()
	if known.RestoreSetting(next.Conn, config.KeepSetting) != nil {
		return
	}
	if value, err := askChoice(next.Conn); err == nil {
		r.keep, _ = r.gateway.choiceOf(value)
	}
}

// choiceOf reads a session's value of config.KeepSetting.
func (g *Gateway) choiceOf(value string) (_ config.Keep, valid bool) {
	if value == "" {
		return g.cfg.Region.KeepsSessions(), true
	}
	return config.ParseKeep(value)
}

// askChoice returns the value of config.KeepSetting in a server session; empty: it has none.
func askChoice(conn io.ReadWriter) (string, error) {
	var request script.Script
	request.Run("SELECT pg_catalog.current_setting($1, true)", config.KeepSetting)
	rows, _, err := request.Send(conn)
	if err != nil {
		return "", err
	}
	if len(rows) != 1 || len(rows[0]) != 1 {
		return "", pgwire.ErrMalformed
	}
	return rows[0][0], nil
}

// endsWithTransaction ends a session whose transaction the log does not have. Programs recognize a lost connection by
// the class of its error, and a crashed server never sends class 40. So only a session that has chosen always gets 40001.
func (r *recovery) endsWithTransaction(why error) *refusal.Error {
	const changed = "terminating connection because the leader has changed"
	because := fmt.Sprintf("The session does not go on, because %v.", why)
	if r.keep != config.KeepAlways {
		return refusal.New(refusal.CodeConnectionFailure, changed).Settled(r.transaction, false).Because(because)
	}
	return &refusal.Error{Code: refusal.CodeSerializationFailure, Message: changed + "; the transaction was not committed",
		Detail: because, Hint: "Connect again, and repeat the transaction."}
}
