package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// The role that logs in may be an ordinary one that takes on a superuser's for some
// sessions. Then session_user is the former and current_user the latter.

// entrust makes the role that logs in the owner of the schema, by which replication of
// roles recognises it, and by which objects/grants.sql gives it its privileges. It stays able to connect
// when an operator revokes that from PUBLIC. Functions that run with
// their owner's rights must be a superuser's: an earlier installation may have left them
// to a role that is none any more. The check of a foreign key stays with the parent's owner: see quorate.make_key_check.
func entrust(ctx context.Context, tx pgx.Tx) error {
	_, err := tx.Exec(ctx, `DO $$ DECLARE f regprocedure; BEGIN
		IF (SELECT pg_get_userbyid(nspowner) <> session_user FROM pg_namespace WHERE nspname = 'quorate') THEN
			EXECUTE format('ALTER SCHEMA quorate OWNER TO %I', session_user);
		END IF;
		FOR f IN SELECT p.oid FROM pg_proc p JOIN pg_roles r ON r.oid = p.proowner
				WHERE (p.pronamespace IN ('quorate'::regnamespace, 'quorate_fence'::regnamespace) OR p.oid = to_regprocedure('pg_catalog.quorate_number_types()')) AND NOT r.rolsuper
				  AND p.proname !~ '^key_[0-9a-f]{32}$' LOOP
			EXECUTE format('ALTER FUNCTION %s OWNER TO CURRENT_USER', f);
		END LOOP;
		IF session_user <> current_user THEN
			IF NOT EXISTS (SELECT FROM pg_database d, aclexplode(d.datacl) a JOIN pg_roles r ON r.oid = a.grantee
					WHERE d.datname = current_database() AND r.rolname = session_user AND a.privilege_type = 'CONNECT') THEN
				EXECUTE format('GRANT CONNECT ON DATABASE %I TO %I', current_database(), session_user);
			END IF;
		END IF; END $$`)
	if err != nil {
		return fmt.Errorf("give the sidecar's role its rights in schema %s: %w", Schema, err)
	}
	return nil
}

// setPrivileges gives Quorate's objects exactly the privileges of objects/grants.sql.
func setPrivileges(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, "SELECT quorate.set_privileges()"); err != nil {
		return fmt.Errorf("set the privileges in schema %s: %w", Schema, err)
	}
	return nil
}

// tryFence lets an ordinary role pass the fence, and rolls that back. A transaction that only reads has found all
// as it was at the last trial, and makes none.
func tryFence(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, "SELECT quorate.try_fence() WHERE current_setting('transaction_read_only') = 'off'"); err != nil {
		return fmt.Errorf("let a role without privileges write past the fence: %w", err)
	}
	return nil
}

// WrongPrivileges describes at most some of the privileges on Quorate's objects that are missing or in excess, the
// former first, and counts all. conn is a superuser's. A database without this version of the schema has none.
func WrongPrivileges(ctx context.Context, conn *pgx.Conn, some int) (described []string, missing, excess int, err error) {
	var installed bool
	if err = conn.QueryRow(ctx, "SELECT to_regprocedure('quorate.wrong_privileges()') IS NOT NULL").Scan(&installed); err == nil && installed {
		err = conn.QueryRow(ctx, `SELECT (array_agg(format('%s %s %s on %s', grantee, CASE WHEN missing THEN 'lacks' ELSE 'has' END, privilege, object)
				ORDER BY missing DESC, object, grantee, privilege))[:$1], count(*) FILTER (WHERE missing), count(*) FILTER (WHERE NOT missing)
			FROM quorate.wrong_privileges()`, some).Scan(&described, &missing, &excess)
	}
	if err != nil {
		return nil, 0, 0, fmt.Errorf("compare the privileges in schema %s: %w", Schema, err)
	}
	return described, missing, excess, nil
}
