-- This file protects the key that signs Quorate's messages.

-- identity.ddl_key authenticates Quorate's messages. Row security without a policy hides it from roles that
-- read or write every table, such as pg_read_all_data. catalog.ProtectKey does that for an existing identity.
DO $$ BEGIN
    IF NOT EXISTS (SELECT FROM quorate.identity) THEN
        ALTER TABLE quorate.identity ENABLE ROW LEVEL SECURITY;
    END IF;
END $$;

-- former_key has the key that ProtectKey has replaced. Transactions with an id below horizon may have signed with
-- it, and the server can send these at any time. horizon is taken when the replacement is visible.
DO $$ BEGIN
    IF to_regclass('quorate.former_key') IS NULL THEN
        CREATE TABLE quorate.former_key (only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row), key bytea NOT NULL, horizon bigint);
        ALTER TABLE quorate.former_key ENABLE ROW LEVEL SECURITY;
    END IF;
END $$;
SELECT quorate.guard_by('quorate.former_key', 'quorate.admit_ours()');

-- refuse_replaced_key fails if the row of identity that the snapshot shows has been replaced since. replacer is the
-- row's xmax. A transaction that the snapshot shows has only locked the row.
CREATE OR REPLACE FUNCTION quorate.refuse_replaced_key(signer bigint, replacer bigint) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    whole CONSTANT xid8 := (signer + ((replacer - signer + 2147483648) & 4294967295) - 2147483648)::text; -- with its epoch
BEGIN
    IF NOT pg_visible_in_snapshot(whole, quorate.own_snapshot()) AND quorate.xact_status(whole) = 'committed' THEN
        RAISE EXCEPTION USING ERRCODE = '40001', MESSAGE = 'could not serialize access due to a concurrent upgrade of Quorate',
            HINT = 'Run the transaction again.';
    END IF;
END $$;
