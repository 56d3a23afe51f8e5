package database

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
)

// renaming is a database as the log has it, and the name that a client has given it.
type renaming struct {
	catalog.Database
	to string
}

// announceRenamings sends them in one transaction, because the client may have made them in one.
func (s *Set) announceRenamings(ctx context.Context, first *pgx.Conn, all []renaming) error {
	var records []catalog.Database
	for _, r := range all {
		if err := s.local.remove(r.to); err != nil { // the same transaction may have taken the name from a local database
			return err
		}
		r.Name = r.to
		records = append(records, r.Database)
	}
	steps := renamingSteps(all)
	last := len(steps) - 1
	err := s.record(ctx, first, steps[last], func(tx pgx.Tx) error {
		for _, record := range records {
			if err := catalog.UpdateDatabase(ctx, tx, record); err != nil {
				return err
			}
		}
		for _, step := range steps[:last] {
			if err := catalog.SendDatabaseChange(ctx, tx, step); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, r := range all {
		s.cfg.Logger.Info("database renamed", "database", r.to, "former_name", r.Name)
	}
	s.noteRecord(records...)
	return nil
}

// renamingSteps orders renamings so that each finds its name free. Where databases exchange their names, one of
// them has a third name in between.
func renamingSteps(all []renaming) (steps []catalog.DatabaseChange) {
	for left := slices.Clone(all); len(left) > 0; {
		i := slices.IndexFunc(left, func(r renaming) bool {
			return !slices.ContainsFunc(left, func(other renaming) bool { return other.Name == r.to })
		})
		if i < 0 {
			left[0].Name = "quorate_renamed_" + left[0].ID.String()
			steps = append(steps, catalog.DatabaseChange{Step: catalog.DatabaseRenamed, ID: left[0].ID, Name: left[0].Name})
			continue
		}
		steps = append(steps, catalog.DatabaseChange{Step: catalog.DatabaseRenamed, ID: left[i].ID, Name: left[i].to})
		left = slices.Delete(left, i, i+1)
	}
	return steps
}
