package snapshot

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/sqltext"
	"quorate/snapshot/snapshotpb"
)

// Database contains the permanent properties of a database, set by CREATE DATABASE: how
// text is stored, sorted and compared.
type Database struct {
	Encoding, Collate, Ctype string
	// Provider is as in pg_database: "c" for libc, "i" for ICU, "b" for a builtin
	// locale; "" if the source does not say.
	Provider string
	Locale   string // for ICU or builtin; "" for libc
	ICURules string
	// CollationVersion is the server's version, which may differ from the one with
	// which the database was created.
	CollationVersion string

	serverVersion uint32
}

// readDatabase reads the properties of a database, given as an SQL expression.
func readDatabase(ctx context.Context, conn *pgx.Conn, name string, args ...any) (Database, error) {
	var d Database
	// The locale's column has another name before 17, the rules exist from 16 on.
	err := conn.QueryRow(ctx, `SELECT current_setting('server_version_num')::int, pg_encoding_to_char(encoding), datcollate, datctype, datlocprovider::text,
		coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', ''), coalesce(to_jsonb(d) ->> 'daticurules', ''), coalesce(pg_database_collation_actual_version(oid), '')
		FROM pg_database d WHERE datname = `+name, args...).Scan(&d.serverVersion, &d.Encoding, &d.Collate, &d.Ctype, &d.Provider, &d.Locale, &d.ICURules, &d.CollationVersion)
	if err != nil {
		return d, fmt.Errorf("read the database's properties: %w", err)
	}
	return d, nil
}

func databaseOf(m *snapshotpb.Manifest) Database {
	l := m.Locale
	return Database{Encoding: m.Encoding, Collate: m.Collate, Ctype: m.Ctype, Provider: l.GetProvider(), Locale: l.GetName(), ICURules: l.GetIcuRules(),
		CollationVersion: l.GetCollationVersion(), serverVersion: m.ServerVersionNum}
}

// Create creates an empty database with these properties, over a connection to another
// one. The options are appended to the statement. If the source did not name a
// provider, it is that of the database called like.
func (d Database) Create(ctx context.Context, conn *pgx.Conn, name, like, options string) error {
	if d.Provider == "" {
		l, err := readDatabase(ctx, conn, "$1", like)
		if err == nil && l.Encoding == d.Encoding && l.Collate == d.Collate && l.Ctype == d.Ctype {
			d = l
		} else if err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
	}
	sql := fmt.Sprintf("CREATE DATABASE %s TEMPLATE template0 ENCODING %s LC_COLLATE %s LC_CTYPE %s",
		pgx.Identifier{name}.Sanitize(), sqltext.Literal(d.Encoding), sqltext.Literal(d.Collate), sqltext.Literal(d.Ctype))
	switch d.Provider {
	case "", "c":
		sql += " LOCALE_PROVIDER libc"
	case "i":
		sql += " LOCALE_PROVIDER icu ICU_LOCALE " + sqltext.Literal(d.Locale)
		if d.ICURules != "" {
			sql += " ICU_RULES " + sqltext.Literal(d.ICURules)
		}
	case "b":
		sql += " LOCALE_PROVIDER builtin BUILTIN_LOCALE " + sqltext.Literal(d.Locale)
	default:
		return fmt.Errorf("create database %s: this version of Quorate does not know locale provider %q: run a newer one here", name, d.Provider)
	}
	if _, err := conn.Exec(ctx, sql+" "+options); err != nil {
		return fmt.Errorf("create database %s with the source's locale (%s): %w", name, d, err)
	}
	return nil
}

func (d Database) String() string {
	s := fmt.Sprintf("%s, collate %s, characters %s", d.Encoding, d.Collate, d.Ctype)
	if d.Locale != "" {
		s += fmt.Sprintf(", %s %s", map[string]string{"i": "ICU", "b": "builtin"}[d.Provider], d.Locale)
	}
	if d.ICURules != "" {
		s += " with rules " + d.ICURules
	}
	return s
}

// fits returns an error if text sorts or compares differently here than in the source's
// database.
func (d Database) fits(source Database) error {
	if source.Provider == "" {
		source.Provider, source.Locale, source.ICURules = d.Provider, d.Locale, d.ICURules
	}
	// Each major version writes an ICU locale in its own way.
	sameMajor := d.serverVersion/10000 == source.serverVersion/10000
	if d.Encoding != source.Encoding || d.Collate != source.Collate || d.Ctype != source.Ctype || d.Provider != source.Provider ||
		d.ICURules != source.ICURules || sameMajor && d.Locale != source.Locale {
		return fmt.Errorf("the encoding or locale of the database (%s) differs from the source's (%s): create it with the same", d, source)
	}
	return nil
}
