package sqltext

import "testing"

func TestTargets(t *testing.T) {
	for text, want := range map[string]bool{
		"INSERT INTO lease VALUES (1)":                              true,
		`insert /* a */ into app.dhcp."lease" (n) values (1)`:       true,
		"UPDATE ONLY (dhcp.Lease) SET n = 1":                        true,
		"DELETE FROM ONLY lease":                                    true,
		"WITH gone AS (DELETE FROM lease RETURNING *) TABLE gone":   true,
		"MERGE INTO lease USING other ON true WHEN MATCHED THEN DO": true,
		"COPY BINARY lease FROM STDIN":                              true,
		"TRUNCATE TABLE other *, ONLY dhcp.lease":                   true,
		"TRUNCATE other CASCADE":                                    true,
		"SELECT 1 AS update; UPDATE update.lease SET n = 1":         true,
		`UPDATE U&"le!0061se" UESCAPE '!' SET n = 1`:                true,
		"DO $$BEGIN EXECUTE 'DELETE FROM ' || 'lea' || 'se'; END$$": true,

		"SELECT lease(n) FROM dhcp.lease FOR UPDATE":        false,
		"INSERT INTO other SELECT * FROM lease":             false,
		"UPDATE other SET lease = 'delete from lease'":      false,
		"DELETE FROM other USING lease":                     false,
		"TRUNCATE other; TABLE lease":                       false,
		`INSERT INTO "Lease" VALUES (1) -- or UPDATE lease`: false,
		"DO $$BEGIN PERFORM FROM lease; END$$":              false,
	} {
		calls := Calls{UTF8: true}
		if EachCall(text, calls.Add); calls.Writes("lease") != want {
			t.Errorf("%s: want a write to lease: %v", text, want)
		}
	}
	var latin1 Calls
	if EachCall("DELETE FROM w\xe4hle", latin1.Add); !latin1.Writes("wähle") || latin1.Writes("other") {
		t.Error("a name in another encoding is missed, or stands for all")
	}
}
