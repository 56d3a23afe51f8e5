package pgsession

import (
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// As has sessions opened with cfg begin as another role, which the role that logs in
// must be a member of. RESET ROLE keeps it. PostgreSQL reads this before all other
// settings, so that these may be settings that only the other role can change.
func As(cfg *pgconn.Config, role string) {
	if role != "" {
		cfg.RuntimeParams["options"] = strings.TrimSpace(option(role) + " " + cfg.RuntimeParams["options"])
	}
}

// DSNAs returns a valid connection string, changed in the same way.
func DSNAs(dsn, role string) (string, error) {
	if role == "" {
		return dsn, nil
	}
	cfg, err := pgconn.ParseConfig(dsn)
	if err != nil {
		return "", err
	}
	As(cfg, role)
	options := cfg.RuntimeParams["options"]
	if u, err := url.Parse(dsn); err == nil && u.Scheme != "" {
		// Nothing else is decoded: in these URLs a + is no space.
		parts := slices.DeleteFunc(strings.Split(u.RawQuery, "&"), func(part string) bool { return part == "" || strings.HasPrefix(part, "options=") })
		u.RawQuery = strings.Join(append(parts, "options="+strings.ReplaceAll(url.QueryEscape(options), "+", "%20")), "&")
		return u.String(), nil
	}
	return dsn + " options='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(options) + "'", nil
}

func option(role string) string {
	return "-c role=" + strings.NewReplacer(`\`, `\\`, " ", `\ `).Replace(role)
}
