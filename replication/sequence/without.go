package sequence

import "slices"

// Without returns a copy that knows nothing of the sequences in some schemas. A mark says
// nothing about a sequence once another log has ordered it: it may have moved either way.
func (t *Tracker) Without(drop func(schema string) bool) *Tracker {
	rest := NewTracker()
	for key, e := range t.sequences {
		if drop(key.schema) {
			continue
		}
		rest.sequences[key] = new(*e)
		if _, open := t.open[key]; open {
			rest.open[key] = struct{}{}
		}
	}
	rest.resting, rest.roused = slices.Clone(t.resting), t.roused // rouse skips those that are dropped
	return rest
}
