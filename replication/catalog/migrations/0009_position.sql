-- Version 9: the table says where replay stands in the log of each shard beside main. See
-- objects/position.sql.
CREATE TABLE quorate.position (
    name text PRIMARY KEY, -- of the incarnation, and of the shard's group
    slot bigint NOT NULL
) WITH (fillfactor = 50);
REVOKE ALL ON quorate.position FROM PUBLIC;
