package snapshot

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/jackc/pgservicefile"
)

// serviceKeys are the connection settings that pgx and every version of libpq know, in
// addition to the server's address and the user.
var serviceKeys = []string{"passfile", "connect_timeout", "sslmode", "sslkey", "sslcert", "sslrootcert", "sslpassword", "sslsni", "krbsrvname", "target_session_attrs", "channel_binding"}

// newerKeys exist only from some version on. libpq ignores unknown environment
// variables, but refuses an unknown key in a file.
var newerKeys = map[string]string{
	"sslnegotiation": "PGSSLNEGOTIATION", "sslcertmode": "PGSSLCERTMODE", "require_auth": "PGREQUIREAUTH",
	"min_protocol_version": "PGMINPROTOCOLVERSION", "max_protocol_version": "PGMAXPROTOCOLVERSION",
}

// connectionSettings returns the settings in a connection string, and the service that
// it names. pgx parses the string too, but keeps only the result.
func connectionSettings(connString string) (map[string]string, error) {
	settings, err := writtenSettings(connString)
	if err != nil {
		return nil, fmt.Errorf("connection string: %w", err)
	}
	name, path := settings["service"], settings["servicefile"]
	if name == "" {
		name = os.Getenv("PGSERVICE")
	}
	if name == "" {
		return settings, nil
	}
	if path == "" {
		path = os.Getenv("PGSERVICEFILE")
	}
	if path == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return nil, fmt.Errorf("find the service file: %w", err)
		}
		path = home + "/.pg_service.conf"
	}
	file, err := pgservicefile.ReadServicefile(path)
	if err != nil {
		return nil, fmt.Errorf("read service file %s: %w", path, err)
	}
	service, err := file.GetService(name)
	if err != nil {
		return nil, fmt.Errorf("find service %s in %s: %w", name, path, err)
	}
	for k, v := range service.Settings {
		if _, ok := settings[k]; !ok {
			settings[k] = v
		}
	}
	return settings, nil
}

func writtenSettings(connString string) (map[string]string, error) {
	settings := make(map[string]string)
	if strings.HasPrefix(connString, "postgres://") || strings.HasPrefix(connString, "postgresql://") {
		_, query, _ := strings.Cut(connString, "?")
		values, err := url.ParseQuery(query)
		if err != nil {
			return nil, err
		}
		for k := range values {
			settings[k] = values.Get(k)
		}
		if settings["ssl"] == "true" && settings["sslmode"] == "" { // as in JDBC
			settings["sslmode"] = "require"
		}
		return settings, nil
	}
	for rest := strings.TrimSpace(connString); rest != ""; rest = strings.TrimSpace(rest) {
		key, after, ok := strings.Cut(rest, "=")
		if !ok {
			return nil, errors.New("a keyword without a value")
		}
		value, left, err := cutValue(strings.TrimSpace(after))
		if err != nil {
			return nil, err
		}
		settings[strings.TrimSpace(key)], rest = value, left
	}
	return settings, nil
}

// cutValue returns the value at the beginning of a keyword/value string, which ends at
// a space or is in quotes, and the rest of the string.
func cutValue(s string) (value, rest string, err error) {
	quoted := strings.HasPrefix(s, "'")
	if quoted {
		s = s[1:]
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		switch c := s[i]; {
		case c == '\\' && i+1 < len(s):
			i++
			b.WriteByte(s[i])
		case quoted && c == '\'':
			return b.String(), s[i+1:], nil
		case !quoted && strings.IndexByte(" \t\n\r\v\f", c) >= 0:
			return b.String(), s[i:], nil
		default:
			b.WriteByte(c)
		}
	}
	if quoted {
		return "", "", errors.New("a quoted value without its end")
	}
	return b.String(), "", nil
}

// serviceFile returns a file of settings for libpq. It may contain secrets, so it is
// deleted at once, and read through its descriptor.
func serviceFile(settings map[string]string) (*os.File, error) {
	f, err := os.CreateTemp("", "quorate-service-")
	if err != nil {
		return nil, fmt.Errorf("a file for the connection's settings: %w", err)
	}
	var text strings.Builder
	text.WriteString("[" + serviceName + "]\n")
	for k, v := range settings {
		if strings.ContainsAny(v, "\r\n") {
			err = errors.Join(err, fmt.Errorf("connection string: %s holds the end of a line, which PostgreSQL's programs cannot be given", k))
		}
		text.WriteString(k + "=" + v + "\n")
	}
	if err == nil {
		_, err = f.WriteString(text.String())
	}
	if err = errors.Join(err, os.Remove(f.Name())); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

const serviceName = "quorate"
