package replay

import (
	"encoding/json"
	"slices"

	"quorate/replication/entry"
)

// effects are what a schema change includes in addition to its command, so that every
// region gets the leader's result where running the command again could give another.
type effects struct {
	buildEffects
	Statement string            `json:"statement"`
	Settings  map[string]string `json:"settings"`
	// Computed are tables that the command rewrites without sending their rows, because their owner has asked for that.
	Computed []tableName `json:"computed"`
	// Empties are tables whose rows follow in separate messages.
	Empties []tableName `json:"empties"`
	// Referred are further such tables. The command checks the foreign keys that refer to them, and so needs their rows.
	Referred []tableName `json:"referred"`
	// Missing are the values of a new column in rows that existed before it.
	Missing []missingValue `json:"missing"`
	// Unset are new columns in which these rows have NULL, although the command has evaluated a default.
	Unset []missingValue `json:"unset"`
	// Fills are relations whose rows precede the command, by their oid in the region
	// that ran it.
	Fills []uint32 `json:"fills"`
	// Objects are what the command created or changed.
	Objects []struct {
		Type     string `json:"type"`
		Identity string `json:"identity"`
	} `json:"objects"`
}

type tableName struct {
	Schema string `json:"schema"`
	Table  string `json:"table"`
}

func (a *applier) ddl(c *entry.Change) error {
	if a.s.cfg.DDL == nil && a.touched == nil {
		return &ConflictError{Slot: a.slot, Want: "a way to apply schema changes"}
	}
	var e effects
	_ = json.Unmarshal(c.Content, &e) // DDL reports better what is wrong with it
	if adopted, err := a.adoptIndex(&e.buildEffects); adopted || err != nil {
		return err
	}
	if a.s.fallbacks.hollows[a.slot] { // no foreign key is checked then
		e.Empties = append(e.Empties, e.Referred...)
	}
	if a.touched == nil && len(e.Empties) > 0 {
		if err := a.settle(); err != nil {
			return err
		}
		for _, t := range e.Empties {
			if err := a.empty(t.Schema, t.Table); err != nil && !isMissing(err) { // the command may create it
				return err
			}
		}
	}
	values := slices.Concat(e.Missing, e.Unset)
	if err := a.noteNumbers(values); err != nil {
		return err
	}
	content := c.Content
	if a.s.fallbacks.skippedDefaults >= a.slot {
		var err error
		if content, err = a.withoutDefaults(&e, content); err != nil {
			return err
		}
	}
	var hollows []hollow
	if a.s.fallbacks.hollows[a.slot] {
		if err := a.settle(); err != nil {
			return err
		}
		var err error
		if hollows, err = a.hollowOut(&e); err != nil {
			return err
		}
	}
	if err := a.withoutDomainChecks(&e, func() error { return a.taggedCommand("schema change", e.Tag, a.s.cfg.DDL, content) }); err != nil {
		if len(e.newDefaults()) > 0 {
			a.s.fallbacks.refusedDefaults = a.slot
		}
		return err
	}
	if err := a.fillIn(hollows); err != nil {
		return err
	}
	for _, m := range values {
		if err := a.setMissing(m); err != nil {
			return err
		}
	}
	return a.fill(e.Fills)
}

// empty removes all rows of a table, even if others refer to them.
func (a *applier) empty(schema, table string) error {
	b, err := a.strip(schema, table, false)
	if err != nil {
		return err
	}
	if err := b.empty(a); err != nil {
		return err
	}
	return b.dress(a, true)
}
