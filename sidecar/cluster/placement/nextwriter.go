package placement

// When a shard is folded or unfolded, the region that takes its writes next must first apply
// the log that the shard leaves. Once the gate is closed, no reader there may hold that up.

// MainAwaited reports whether a promotion in this region waits for main's replay.
func (d Directory[S]) MainAwaited() bool {
	for _, s := range d.Running {
		if v := s.View(); v.Promoting && (s == d.main() || d.main().View().Applied < max(v.Placed.Decided, v.Awaits)) {
			return true
		}
	}
	return false
}

// WritersWait reports whether some shard takes no writes until this region has applied more of
// the log of s. Replay of that log then ends the sessions that block it at once. mainAwaited is
// the result of MainAwaited.
func (d Directory[S]) WritersWait(s S, mainAwaited bool) bool {
	main, v := d.main().View(), s.View()
	switch {
	case s == d.main():
		return mainAwaited
	case v.Promoting:
		return true
	case v.Placed.AwaitsFold():
		return !main.Proposing.IsZero() || main.Promoting
	}
	return mainAwaited && main.Applied < v.Placed.Decided // main's replay may wait at a fold
}
