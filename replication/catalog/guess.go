package catalog

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// Guess is a command that a follower has run while the leader still did; see guess.sql.
type Guess struct {
	command DDL
	indexed string   // the table of CREATE INDEX
	before  []uint32 // the indexes that it had
}

// ReplayGuess runs the command of a message with entry.GuessPrefix, as ReplayDDL does. The caller must undo that
// unless Fulfils says that the leader's command was the same.
func ReplayGuess(ctx context.Context, db Executor, content []byte) (*Guess, error) {
	command, err := DecodeDDL(content)
	if err != nil {
		return nil, err
	}
	var about struct{ Indexed string }
	if err := json.Unmarshal(content, &about); err != nil {
		return nil, fmt.Errorf("decode a guess: %w", err)
	}
	g := &Guess{command: command, indexed: about.Indexed}
	const indexes = `SELECT ARRAY(SELECT indexrelid FROM pg_catalog.pg_index WHERE indrelid = pg_catalog.to_regclass(nullif($1, '')))`
	if err := db.QueryRow(ctx, indexes, g.indexed).Scan(&g.before); err != nil {
		return nil, fmt.Errorf("list the indexes of %s: %w", g.indexed, err)
	}
	return g, ReplayDDL(ctx, db, content)
}

// fieldsOfPlainCommand are those of a DDL message that asks for nothing but running its command.
var fieldsOfPlainCommand = []string{"mac", "version", "role", "superuser", "tag", "statement", "settings", "objects", "computed"}

// Fulfils reports whether the guess has done exactly what replaying a DDL message would do.
func (g *Guess) Fulfils(ctx context.Context, db Executor, content []byte) (bool, error) {
	d, err := DecodeDDL(content)
	if err != nil {
		return false, err
	}
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(content, &fields); err != nil {
		return false, fmt.Errorf("decode a DDL message: %w", err)
	}
	maps.DeleteFunc(fields, func(name string, _ json.RawMessage) bool { return slices.Contains(fieldsOfPlainCommand, name) })
	ran := &g.command
	if len(fields) > 0 || d.Tag != ran.Tag || d.Statement != ran.Statement || d.Role != ran.Role || d.Superuser != ran.Superuser || !maps.Equal(d.Settings, ran.Settings) {
		return false, nil
	}
	made, _ := d.named()
	if len(made) == 0 {
		return true, nil
	}
	told, err := json.Marshal(made)
	if err != nil {
		return false, err
	}
	var same bool
	if err := db.QueryRow(ctx, "SELECT quorate.has_guessed_names($1, nullif($2, ''), $3)", string(told), g.indexed, g.before).Scan(&same); err != nil {
		return false, fmt.Errorf("compare the names that %s has chosen: %w", d.Tag, err)
	}
	return same, nil
}
