package doubt

import (
	"context"
	"errors"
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
