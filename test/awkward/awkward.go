// Package awkward has a small database with what grown databases have, and the tests' own schemas lack.
// Tests load it beside their tables, so that failover, repair, seeding, restore and verify meet it.
package awkward

import _ "embed"

// Schema creates the database's objects and rows, in one transaction. It needs a superuser.
//
//go:embed schema.sql
var Schema string

// Upkeep is one transaction of the database's application. It draws from each sequence, so it fails
// where one of them repeats a value.
const Upkeep = `INSERT INTO shops (name, lat, lon) VALUES ('Crêperie', 48.1, -1.7);
	UPDATE shops SET name = name || 'é' WHERE id = 1;
	INSERT INTO "Tenant A"."it's; odd" ("Amount") VALUES (7);
	UPDATE "Tenant A"."it's; odd" SET "Amount" = "Amount" + 1 WHERE "Id" = 1;
	INSERT INTO events (day) VALUES ('2030-02-01')`
