package pgserver

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"quorate/replication/globals"
)

// IntendedTopics returns the topics that postgres.intended_differences lists.
func (db *Server) IntendedTopics() []string {
	return slices.DeleteFunc(slices.Clone(globals.TopicNames), func(topic string) bool {
		return !slices.ContainsFunc(db.cfg.Postgres.IntendedDifferences, func(name string) bool { return strings.EqualFold(name, topic) })
	})
}

// NeedsPasswordOf reports whether the sidecar logs in as that role, and has a password for it.
func (db *Server) NeedsPasswordOf(role string) bool {
	return db.base.User == role && db.base.Password != ""
}

// TakenTopics returns globals.State.Takes for this server. A new password would lock out a sidecar that logs in with the old one.
func (db *Server) TakenTopics(ctx context.Context, conn globals.Conn) ([]string, error) {
	kept := db.IntendedTopics()
	if db.base.Password != "" {
		var superuser string
		if err := conn.QueryRow(ctx, "SELECT rolname FROM pg_catalog.pg_roles WHERE oid = 10").Scan(&superuser); err != nil {
			return nil, fmt.Errorf("read the name of the first superuser: %w", err)
		}
		if db.NeedsPasswordOf(superuser) {
			kept = append(kept, globals.SuperuserPassword)
		}
	}
	return slices.DeleteFunc(slices.Clone(globals.TopicNames), func(topic string) bool { return slices.Contains(kept, topic) }), nil
}
