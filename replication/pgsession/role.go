package pgsession

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// roleOption overrides a default role, which the owner of a database may set for all its sessions.
func roleOption(role string) string { return option("role", cmp.Or(role, "none")) }

// DSNAs returns a valid connection string whose sessions begin as another role, like those with Options.Role.
func DSNAs(dsn, role string) (string, error) {
	if role == "" {
		return dsn, nil
	}
	cfg, err := pgconn.ParseConfig(dsn)
	if err != nil {
		return "", err
	}
	return WithOptions(dsn, strings.TrimSpace(roleOption(role)+" "+cfg.RuntimeParams["options"])), nil
}

// WithOptions returns a valid connection string, with another value of its parameter options.
func WithOptions(dsn, options string) string {
	if u, err := url.Parse(dsn); err == nil && u.Scheme != "" {
		// Nothing else is decoded: in these URLs a + is no space.
		parts := slices.DeleteFunc(strings.Split(u.RawQuery, "&"), func(part string) bool { return part == "" || strings.HasPrefix(part, "options=") })
		u.RawQuery = strings.Join(append(parts, "options="+strings.ReplaceAll(url.QueryEscape(options), "+", "%20")), "&")
		return u.String()
	}
	return dsn + " options='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(options) + "'"
}
