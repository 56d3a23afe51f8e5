package internals

import (
	"context"
	"crypto/rand"
	"embed"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"quorate/replication/typinput"
)

//go:embed probes/*.sql
var scripts embed.FS

// scriptProbes are those that one session can try. Most are a file probes/NAME.sql, which raises
// an exception if its assumption does not hold.
var scriptProbes = []probe{
	script("fixed_oids", Replication),
	script("call_context", Replication),
	script("written_triggers", Replication),
	script("written_identity", Replication),
	script("lifted_triggers", Replication),
	script("node_trees", Replication),
	script("own_rows", Replication),
	script("sequence_state", Replication),
	script("fetched_pages", Replication),
	script("folded_answers", Replication),
	script("passed_flag", Replication),
	script("session_functions", Replication),
	script("stored_roles", Roles),
	script("statement_context", SchemaChanges),
	script("reported_commands", SchemaChanges),
	script("extension_members", SchemaChanges),
	script("lent_rights", SchemaChanges),
	script("function_bodies", SchemaChanges),
	script("filled_views", TableChanges),
	script("swapped_files", TableChanges),
	script("missing_values", TableChanges),
	script("idle_indexes", TableChanges),
	script("retired_indexes", TableChanges),
	script("marked_constraints", TableChanges),
	script("stored_values", TableChanges),
	script("changed_tables", TableChanges),
	script("old_snapshots", TableChanges),
	script("type_numbers", Types),
	script("wrapped_large_objects", LargeObjects),
	script("large_object_catalogs", LargeObjects),
	script("wrapped_messages", Messages),
	script("published_tables", Publications),
	script("permission_errors", OwnersCode),
	script("confinement", OwnersCode),
	script("lifted_constraints", UnusualValues),
	script("text_input", UnusualValues),
	script("lifted_for_loading", Seeding),
	script("loaded_definitions", Seeding),
	script("written_function", Seeding),
	script("hidden_shared_objects", Seeding),
	script("known_hashes", Comparison),
	script("reserved_schema", Slots),
	script("setting_calls", SessionMoves),
	script("analyze_time", Statistics),
	{name: "lenient_input", feature: UnusualValues, try: tryLenientInput},
	{name: "binary_input", feature: Seeding, try: tryBinaryInput},
}

func script(name string, feature Feature) probe {
	return probe{name: name, feature: feature, try: func(ctx context.Context, s *sessions) error {
		text, err := scripts.ReadFile("probes/" + name + ".sql")
		if err != nil {
			return err
		}
		return s.runScript(ctx, string(text))
	}}
}

// runScript opens a transaction in the first session, and runs probes/prelude.sql and a script in
// it. The script is one query string.
func (s *sessions) runScript(ctx context.Context, text string) error {
	prelude, err := scripts.ReadFile("probes/prelude.sql")
	if err != nil {
		return err
	}
	if err := s.begin(ctx); err != nil {
		return err
	}
	if _, err := s.first.Exec(ctx, string(prelude)); err != nil {
		return err
	}
	_, err = s.first.Exec(ctx, strings.ReplaceAll(text, "quorate_probe", "quorate_probe_"+strings.ToLower(rand.Text()[:12])))
	return err
}

// begin opens a transaction in the first session in which no event trigger of the database fires,
// such as the guard that keeps tables out of it.
func (s *sessions) begin(ctx context.Context) error {
	_, err := s.first.Exec(ctx, "BEGIN; UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtenabled <> 'D'")
	return err
}

// unusualValues are texts that PostgreSQL writes and that package typinput reads, by their types.
var unusualValues = [][2]string{
	{"timestamp", "294277-01-01 00:00:00"},
	{"timestamptz", "294277-01-01 00:00:00+00"},
	{"interval", "-2562047788:00:54.775808"},
	{"timetz", "12:00:00+20"},
	{"circle", "<(1,2),-3>"},
	{"aclitem", "4294967200=r/4294967201"},
}

// tryLenientInput reads unusual values through replaced input functions, as replay does.
func tryLenientInput(ctx context.Context, s *sessions) error {
	if err := s.runScript(ctx, ""); err != nil {
		return err
	}
	if err := typinput.Enable(ctx, s.first, nil); err != nil {
		return err
	}
	for _, value := range unusualValues {
		typ, text := value[0], value[1]
		var read string
		if err := s.first.QueryRow(ctx, fmt.Sprintf("SELECT '%s'::%s::text", text, typ)).Scan(&read); err != nil {
			return fmt.Errorf("a replaced input function does not read the %s %s: %w", typ, text, err)
		}
		if read != text {
			return fmt.Errorf("a replaced input function reads the %s %s as %s", typ, text, read)
		}
	}
	if _, err := s.first.Exec(ctx, "SELECT 'pg_toast.pg_toast_4294967200'::regclass, 'abs(integer)'::regproc"); err != nil {
		return fmt.Errorf("a replaced input function does not read the name of an object: %w", err)
	}
	return typinput.Disable(ctx, s.first)
}

// tryBinaryInput sends values through the receive functions of other types with the same storage,
// as loading a copy does.
func tryBinaryInput(ctx context.Context, s *sessions) error {
	if err := s.runScript(ctx, `UPDATE pg_type SET typreceive = CASE typname WHEN 'timestamp' THEN 'int8recv' ELSE 'textrecv' END::regproc
		WHERE oid IN ('timestamp'::regtype, 'xml'::regtype)`); err != nil {
		return err
	}
	const beyondRange = 9223371331200000000 // microseconds from 2000 to the year 294277
	result := s.first.PgConn().ExecParams(ctx, "SELECT concat($1, $2)", [][]byte{binary.BigEndian.AppendUint64(nil, beyondRange), []byte("<a")},
		[]uint32{pgtype.TimestampOID, pgtype.XMLOID}, []int16{pgtype.BinaryFormatCode}, nil).Read()
	if result.Err != nil {
		return fmt.Errorf("a type is not read by the receive function that pg_type names: %w", result.Err)
	}
	if read := string(result.Rows[0][0]); read != "294277-01-01 00:00:00<a" {
		return fmt.Errorf("timestamp is not stored as bigint, or xml not as text: they read as %s", read)
	}
	return nil
}
