package catalog

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// DDL is the content of a message with entry.DDLPrefix: one command, as its
// transaction ran it.
type DDL struct {
	MAC       string            `json:"mac"`
	Version   int               `json:"version"`
	Tag       string            `json:"tag"`
	Statement string            `json:"statement"`
	Role      string            `json:"role"`                // the role that ran it, and owns what it created
	Superuser bool              `json:"superuser"`           // whether that role was a superuser at that time
	Settings  map[string]string `json:"settings"`            // settings that affect its meaning, including search_path
	Objects   []DDLObject       `json:"objects"`             // created or changed; none for DROP
	Sequences json.RawMessage   `json:"sequences,omitempty"` // that it altered, with their values; see quorate.altered_sequences
	Types     json.RawMessage   `json:"types,omitempty"`     // that it created, with their OIDs; see quorate.type_numbers
	Reached   []string          `json:"reached,omitzero"`    // by DROP OWNED; nil: all that the roles have. See quorate.dropped_or_revoked
	Validated json.RawMessage   `json:"validated,omitempty"` // constraints whose rows the leader has checked; see quorate.validated
	Detached  string            `json:"detached,omitempty"`  // the partition whose concurrent detaching it ends
	Numbered  json.RawMessage   `json:"numbered,omitempty"`  // the shapes of indexes that it copied; see quorate.numbered_indexes
	Parents   json.RawMessage   `json:"parents,omitempty"`   // of indexes among which it had a choice; see quorate.index_parents

	Privileges json.RawMessage `json:"privileges,omitempty"` // of the objects that it created, in the log of an earlier version

	// Of a command in the log of a shard beside main; see quorate.send_own.
	Schema string `json:"schema"` // one of the shard's
	Owned  string `json:"owned"`  // the table whose owner's code it may run
}

// DDLObject is an object that a command created or changed.
type DDLObject struct {
	Type       string `json:"type"`
	Identity   string `json:"identity"`
	Definition string `json:"definition,omitempty"` // of a constraint, whose identity is its name alone
}

// DecodeDDL reads the content of a DDL message.
func DecodeDDL(content []byte) (DDL, error) {
	var d DDL
	if err := json.Unmarshal(content, &d); err != nil {
		return DDL{}, fmt.Errorf("decode a DDL message: %w", err)
	}
	if d.Version != 1 {
		return DDL{}, fmt.Errorf("decode a DDL message: version %d is not known", d.Version)
	}
	if d.Statement == "" || d.Role == "" {
		return DDL{}, errors.New("decode a DDL message: it has no statement or no role")
	}
	return d, nil
}

// Authentic reports whether a DDL message was written by the event trigger, and not by
// a user with pg_logical_emit_message. That matters because replay runs the command as
// the role named in it. key is Identity.DDLKey of the database from which the message
// was read.
func Authentic(key, content []byte) bool {
	const lead, tail = `{"mac": "`, `", `
	rest, ok := strings.CutPrefix(string(content), lead)
	if !ok || len(rest) < 2*sha256.Size+len(tail) || rest[2*sha256.Size:2*sha256.Size+len(tail)] != tail {
		return false
	}
	mac, err := hex.DecodeString(rest[:2*sha256.Size])
	if err != nil {
		return false
	}
	inner := sha256.Sum256([]byte(string(key) + "{" + rest[2*sha256.Size+len(tail):]))
	want := sha256.Sum256(append(append([]byte{}, key...), inner[:]...))
	return subtle.ConstantTimeCompare(mac, want[:]) == 1
}

// named returns those objects for which the server may have chosen a name, and whether
// another region may make others: LIKE copies the indexes that it finds.
func (d *DDL) named() ([]DDLObject, bool) {
	if d.Settings == nil || len(d.Objects) == 0 {
		return nil, false
	}
	if d.Tag != "CREATE TABLE" && d.Tag != "CREATE INDEX" {
		made := slices.DeleteFunc(slices.Clone(d.Objects), func(o DDLObject) bool { return o.Type != "constraint" })
		return made, len(made) > 0
	}
	made := slices.DeleteFunc(slices.Clone(d.Objects), func(o DDLObject) bool { return o.Type != "index" && o.Type != "sequence" && o.Type != "constraint" })
	return made, len(made) > 0 || strings.Contains(strings.ToLower(d.Statement), "like")
}

var refreshes = regexp.MustCompile(`(?i)\srefresh\s+version[\s;]*$`)

// Executor is a connection or a transaction.
type Executor interface {
	Exec(ctx context.Context, sql string, arguments ...any) (pgconn.CommandTag, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// MissingRoleError: the role of a command does not exist here, because roles are not
// replicated or because it was dropped here.
type MissingRoleError struct{ Role, Tag string }

func (e *MissingRoleError) Error() string {
	return fmt.Sprintf("%s was run as role %q, which does not exist on this server: CREATE ROLE %s, as on the leader",
		e.Tag, e.Role, pgx.Identifier{e.Role}.Sanitize())
}

// ReplayDDL runs the command of a DDL message within the open transaction of db, a
// superuser's session with a replication origin. The command's role and settings apply
// to it alone. When ReplayDDL returns, tables that the command created have their
// fence. After an error the transaction cannot be used any more.
func ReplayDDL(ctx context.Context, db Executor, content []byte) error {
	d, err := DecodeDDL(content)
	if err != nil {
		return err
	}
	if d.Tag == "ALTER COLLATION" && refreshes.MatchString(d.Statement) {
		return nil // this region's libraries may have another version, with which its indexes were not built
	}
	trusted, err := d.skipValidation(ctx, db)
	if err != nil {
		return err
	}
	if made, differ := d.named(); differ {
		told, err := json.Marshal(made)
		if err != nil {
			return err
		}
		d.Settings["quorate.made"] = string(told) // see quorate.take_names
	}
	delete(d.Settings, "quorate.sequences") // a client can set it, and have it sent
	if d.Sequences != nil && d.Settings != nil {
		d.Settings["quorate.sequences"] = string(d.Sequences)
	}
	delete(d.Settings, "quorate.type_numbers")
	if d.Types != nil && d.Settings != nil {
		d.Settings["quorate.type_numbers"] = string(d.Types)
	}
	if d.Reached != nil {
		if _, err := db.Exec(ctx, "SELECT quorate.narrow_drop($1, $2, $3)", d.Statement, d.Role, d.Reached); err != nil {
			return fmt.Errorf("keep %s to what it has reached on the leader: %w", d.Tag, err)
		}
	}
	if d.Tag == "CREATE INDEX" && len(d.Objects) > 0 {
		if _, err := db.Exec(ctx, "SELECT quorate.drop_interrupted($1)", d.Objects[0].Identity); err != nil {
			return fmt.Errorf("drop what an interrupted build has left of index %s: %w", d.Objects[0].Identity, err)
		}
	}
	if d.Detached != "" {
		if _, err := db.Exec(ctx, "SELECT quorate.end_detaching($1)", d.Detached); err != nil {
			return fmt.Errorf("end the detaching of partition %s: %w", d.Detached, err)
		}
	}
	if d.Validated != nil {
		if _, err := db.Exec(ctx, "SELECT quorate.replay_validated($1)", string(d.Validated)); err != nil {
			return fmt.Errorf("mark the constraints that the leader has validated: %w", err)
		}
	}
	known := true
	err = d.inUsableTablespaces(ctx, db, func() error {
		settings, err := json.Marshal(d.Settings)
		if err != nil {
			return err
		}
		if d.Schema != "" {
			return db.QueryRow(ctx, "SELECT quorate.replay_own($1, $2, $3)", d.Owned, string(settings), d.Statement).Scan(&known)
		}
		return db.QueryRow(ctx, "SELECT quorate.replay($1, $2, $3, $4)", d.Role, d.Superuser, string(settings), d.Statement).Scan(&known)
	})
	if err != nil {
		return fmt.Errorf("replay %s as %s: %s: %w", d.Tag, d.Role, Shown(content), err)
	}
	if !known {
		return &MissingRoleError{Role: d.Role, Tag: d.Tag}
	}
	if trusted != nil {
		if err := trusted.markValid(ctx, db); err != nil {
			return err
		}
	}
	if d.Numbered != nil {
		if _, err := db.Exec(ctx, "SELECT quorate.take_numbers($1)", string(d.Numbered)); err != nil {
			return fmt.Errorf("give copied indexes the leader's names: %w", err)
		}
	}
	if d.Parents != nil {
		if _, err := db.Exec(ctx, "SELECT quorate.take_index_parents($1)", string(d.Parents)); err != nil {
			return fmt.Errorf("attach the indexes that %s has attached on the leader: %w", d.Tag, err)
		}
	}
	if d.Privileges != nil {
		if _, err := db.Exec(ctx, "SELECT quorate.take_privileges($1)", string(d.Privileges)); err != nil {
			return fmt.Errorf("give what %s has created the privileges that it has on the leader: %w", d.Tag, err)
		}
	}
	if d.Reached != nil {
		if _, err := db.Exec(ctx, "SELECT quorate.widen()"); err != nil {
			return fmt.Errorf("restore the dependencies of roles after %s: %w", d.Tag, err)
		}
	}
	return nil
}
