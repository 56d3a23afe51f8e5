package pgsession

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
)

// CommandLine returns the settings on the server's command line, by their names in lower case. pg_settings hides such a value
// from a session that has fixed the setting. The session must be a superuser's.
func CommandLine(ctx context.Context, conn *pgx.Conn) (map[string]string, error) {
	var options []byte
	err := conn.QueryRow(ctx, "SELECT coalesce(pg_read_binary_file('postmaster.opts', 0, 65536, true), '')").Scan(&options)
	return arguments(string(options)), err
}

// arguments returns the settings among the options in postmaster.opts, which puts each option in quotes.
func arguments(options string) map[string]string {
	found := map[string]string{}
	for option := range strings.SplitSeq(strings.TrimSuffix(strings.TrimSpace(options), `"`), `" "`) {
		if _, first, is := strings.Cut(option, ` "-`); is && strings.HasPrefix(option, "/") { // after the program
			option = "-" + first
		}
		if name, value, is := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(option, "--"), "-c"), "="); is {
			found[strings.ToLower(strings.ReplaceAll(name, "-", "_"))] = value
		}
	}
	return found
}
