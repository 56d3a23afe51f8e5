package pgsession

import (
	"cmp"
	"time"

	"github.com/jackc/pgx/v5"
)

// commandLoginWithin leaves room for a busy server.
const commandLoginWithin = 15 * time.Second

// ParseForCommand parses the connection string of an operator's command, whose context has no deadline. Unless the string
// has a connect_timeout, it adds one, so that the command fails at a server that hangs. The error shows no password.
func ParseForCommand(dsn string) (*pgx.ConnConfig, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, RedactDSNError(err)
	}
	cfg.ConnectTimeout = cmp.Or(cfg.ConnectTimeout, commandLoginWithin)
	return cfg, nil
}
