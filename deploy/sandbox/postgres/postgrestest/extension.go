package postgrestest

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/test/skip"
)

// SkipWithoutExtension ends a test if its server lacks an extension from outside PostgreSQL.
func SkipWithoutExtension(t testing.TB, conn *pgx.Conn, name string) {
	t.Helper()
	var available bool
	if err := conn.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = $1)", name).Scan(&available); err != nil {
		t.Fatal(err)
	}
	if !available {
		skip.Because(t, skip.NoThirdParty, "%s", name)
	}
}

// CreateNeedy creates the function needy(value, megabytes). An index on it fails as an IVFFlat index does, if
// maintenance_work_mem is less. It also fails if it has four times that, or if another such build has more than the
// server's default at the same time.
const CreateNeedy = `CREATE FUNCTION public.needy(value int, megabytes int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
	has bigint := pg_size_bytes(current_setting('maintenance_work_mem')) >> 20;
BEGIN
	IF has < megabytes THEN
		RAISE program_limit_exceeded USING MESSAGE = format('memory required is %s MB, maintenance_work_mem is %s MB', megabytes, has);
	END IF;
	ASSERT has < 4 * megabytes, format('%s MB for a build that needs %s', has, megabytes);
	IF has > 64 THEN
		ASSERT pg_try_advisory_xact_lock(64), 'two builds have more memory at the same time';
		PERFORM pg_sleep(0.02);
	END IF;
	RETURN value;
END $$`
