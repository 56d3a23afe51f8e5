package gateway

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"quorate/replication/entry"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgwire"
)

// A session chooses with config.KeepSetting what becomes of it when its leader fails. The servers keep that setting,
// with all that roles, databases, SET and RESET do to it.
// See docs/decisions/gateway.md#a-session-chooses-its-fate.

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
	if r.plan.Doomed {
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
