package doubt

import (
	"context"
	"errors"
	"slices"
	"testing"
)

func TestASidecarThatHasLedStartsInDoubt(t *testing.T) {
	dir := t.TempDir()
	s := New(dir)
	if s.Active() {
		t.Error("a new region is in doubt")
	}
	if err := s.NoteLeading(); err != nil || s.Active() || !New(dir).Active() {
		t.Errorf("only the next process must be in doubt: %v", err)
	}
	for _, follows := range []bool{false, true} {
		if err := s.NoteFollowing(func() bool { return follows }); err != nil || New(dir).Active() == follows {
			t.Errorf("follows is %v, and so is the doubt of the next process: %v", follows, err)
		}
	}
}

func TestAnInterruptionIsADoubtUntilItIsAccountedFor(t *testing.T) {
	s := New(t.TempDir())
	if s.Interrupt()([]string{"follower's"}); s.Active() {
		t.Error("a region that has not led is in doubt")
	}
	if err := s.NoteLeading(); err != nil {
		t.Fatal(err)
	}
	done := s.Interrupt()
	if s.End() || !s.Active() {
		t.Error("no doubt while sessions are terminated")
	}
	done([]string{"first"})
	if s.Account(func([]string) bool { return false }); s.End() {
		t.Error("no doubt while a session runs")
	}
	s.Account(func([]string) bool {
		s.Interrupt()([]string{"second"})
		return true
	})
	if s.End() {
		t.Error("no doubt after a session that came later")
	}
	if s.Account(func(sessions []string) bool { return slices.Equal(sessions, []string{"second"}) }); !s.End() || s.Active() {
		t.Error("the doubt lasts")
	}
}

func TestAViewFailsForGoodAfterADiscard(t *testing.T) {
	s := New(t.TempDir())
	early := s.View()
	over, end := context.WithCancel(t.Context())
	end()
	s.Discard() // no commit was in doubt
	s.Begin()
	if err := early.Await(over); !errors.Is(err, context.Canceled) {
		t.Errorf("in doubt: %v", err)
	}
	s.End()
	if err := early.Await(over); err != nil {
		t.Errorf("after the commits have taken effect: %v", err)
	}
	s.Begin()
	s.Discard()
	late := s.View()
	s.End()
	if err := early.Await(over); !errors.Is(err, ErrDiscarded) || !early.Doubtful() {
		t.Errorf("a session from before the discard: %v", err)
	}
	if err := late.Await(over); err != nil {
		t.Errorf("a later session: %v", err)
	}
}
