package catalog

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
)

// The leader has checked its rows against a new constraint. To repeat that would stop replay in all databases, so
// replay adds the constraint as NOT VALID and then marks it valid.

// trustedConstraints is what replay knows of a table before a command whose new constraints it does not validate.
type trustedConstraints struct {
	table   uint32
	invalid []uint32 // the constraints that stay invalid
}

// skipValidation changes a command so that it does not check its new constraints. It returns nil if the command stays as it is.
func (d *DDL) skipValidation(ctx context.Context, db Executor) (*trustedConstraints, error) {
	table := slices.IndexFunc(d.Objects, func(o DDLObject) bool { return o.Type == "table" })
	if d.Tag != "ALTER TABLE" || table < 0 {
		return nil, nil
	}
	text, foreignKey := sqltext.WithoutValidation(d.Statement, d.Settings["standard_conforming_strings"] == "off")
	if text == "" {
		return nil, nil
	}
	var t trustedConstraints
	var present []string
	err := db.QueryRow(ctx, "SELECT * FROM quorate.present_constraints($1, $2)", d.Objects[table].Identity, foreignKey).Scan(&t.table, &present, &t.invalid)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the constraints of table %s: %w", d.Objects[table].Identity, err)
	}
	d.Statement = text
	for i, o := range d.Objects { // quorate.take_constraint_names finds a constraint by its definition
		if o.Type == "constraint" && !slices.Contains(present, o.Identity) {
			d.Objects[i].Definition += " NOT VALID"
		}
	}
	return &t, nil
}

// markValid follows the command.
func (t *trustedConstraints) markValid(ctx context.Context, db Executor) error {
	_, err := db.Exec(ctx, "SELECT quorate.mark_valid(ARRAY(SELECT pg_catalog.unnest(quorate.invalid_constraints($1)) EXCEPT SELECT pg_catalog.unnest($2::pg_catalog.oid[])))", t.table, t.invalid)
	if err != nil {
		return fmt.Errorf("mark the constraints that the leader has checked: %w", err)
	}
	return nil
}
