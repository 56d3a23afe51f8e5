package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// The role that logs in may be an ordinary one that takes on a superuser's for some
// sessions. Then session_user is the former and current_user the latter.

// entrust makes the role that logs in the owner of the schema, by which replication of
// roles recognises it, and lets it write what the views show. It stays able to connect
// when an operator revokes that from PUBLIC. Functions that run with
// their owner's rights must be a superuser's: an earlier installation may have left them
// to a role that is none any more.
func entrust(ctx context.Context, tx pgx.Tx) error {
	_, err := tx.Exec(ctx, `DO $$ DECLARE f regprocedure; t regclass; BEGIN
		IF (SELECT pg_get_userbyid(nspowner) <> session_user FROM pg_namespace WHERE nspname = 'quorate') THEN
			EXECUTE format('ALTER SCHEMA quorate OWNER TO %I', session_user);
		END IF;
		FOR f IN SELECT p.oid FROM pg_proc p JOIN pg_roles r ON r.oid = p.proowner
				WHERE (p.pronamespace IN ('quorate'::regnamespace, 'quorate_fence'::regnamespace) OR p.oid = to_regprocedure('pg_catalog.quorate_number_types()')) AND NOT r.rolsuper LOOP
			EXECUTE format('ALTER FUNCTION %s OWNER TO CURRENT_USER', f);
		END LOOP;
		IF session_user <> current_user THEN
			FOR t IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY ('{quorate.published,quorate.log_batch,quorate.log_columns,quorate.act}'::regclass[])
					AND NOT ARRAY(SELECT a.privilege_type FROM aclexplode(c.relacl) a WHERE pg_get_userbyid(a.grantee) = session_user) @> '{SELECT,INSERT,UPDATE,DELETE}' LOOP
				EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO %I', t, session_user);
			END LOOP;
			FOR f IN SELECT p.oid FROM pg_proc p WHERE p.oid IN ('quorate.prune_log(interval, bigint)'::regprocedure, 'quorate.note_reached(bigint)'::regprocedure)
					AND NOT EXISTS (SELECT FROM aclexplode(p.proacl) a WHERE pg_get_userbyid(a.grantee) = session_user) LOOP
				EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO %I', f, session_user);
			END LOOP;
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
