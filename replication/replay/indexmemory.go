package replay

import (
	"context"

	"quorate/replication/indexmemory"
)

// Many commands build indexes, such as those that rewrite or empty a table. So it is the batch that is
// repeated with more memory: see package indexmemory.

// raiseIndexMemory gives the next attempt more memory, or returns why it cannot.
func (s *Session) raiseIndexMemory(failure error, slot uint64) (err error) {
	if s.fallbacks.indexMemory, err = s.cfg.IndexMemory.Next(s.fallbacks.indexMemory, failure); err != nil {
		return err
	}
	s.retries.Add(1)
	s.cfg.Logger.Info("an index build has failed for lack of memory, repeating it with more", "slot", slot, indexmemory.Setting, s.fallbacks.indexMemory.String())
	return nil
}

// awaitIndexMemory precedes an attempt, and end follows it.
func (s *Session) awaitIndexMemory(ctx context.Context) (end func(), _ error) {
	if s.fallbacks.indexMemory == 0 {
		return func() {}, nil
	}
	defer s.beginStep()()
	return indexmemory.AwaitTurn(ctx)
}

// useIndexMemory sets the memory until the batch's transaction ends.
func (a *applier) useIndexMemory() error {
	memory := a.s.fallbacks.indexMemory
	if memory == 0 {
		return nil
	}
	return a.pl.query("SET LOCAL "+indexmemory.Setting+" = '"+memory.String()+"'", nil, expectation{anyRows: true})
}
