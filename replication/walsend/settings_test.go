package walsend

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
)

// setForNative gives the session in which native runs the log's settings, and then some others.
func (p *publisher) setForNative(settings map[string]string) {
	for _, each := range []map[string]string{sqltext.TextFormSettings(), settings} {
		for name, value := range each {
			postgrestest.Exec(p.t, p.own, fmt.Sprintf("SELECT set_config('%s', '%s', false)", name, value))
		}
	}
}

func TestValuesFollowTheSessionsSettings(t *testing.T) {
	p := newPublisher(t, "CREATE DOMAIN moment AS timestamptz CHECK (VALUE IS NOT NULL)", "CREATE TYPE visit AS (day date)", "CREATE TABLE visits (v visit)",
		`CREATE TABLE t (day date PRIMARY KEY, plain timestamp(3), at timestamptz, ats timestamptz[], m moment, ms moment[], during tstzrange, days datemultirange,
			lasts interval, raw bytea, price money, f float8, small float4[], boxes box[], note text)`, "ALTER TABLE t REPLICA IDENTITY FULL",
		"CREATE PUBLICATION p FOR TABLE t WHERE (day <> '2024-03-05')", "CREATE PUBLICATION composite FOR TABLE visits")
	p.exec(`INSERT INTO t SELECT '2024-03-04'::date + 2 * i, at, at, ARRAY[[at, NULL], ['infinity', '0044-03-15 12:00+00 BC']]::timestamptz[], at, ARRAY[at]::moment[], tstzrange(at, NULL), '{[2024-01-02,2024-02-01)}',
		'-1 day 2 hours'::interval * i, '\x415c00', 15 * i, i / 3.0, '{0.1234567}', '{(0.1234567890123,1),(0,0);(2,2),(1,1)}', at
		FROM generate_series(0, 3) i, CAST('2024-03-04 23:30:00.12+00'::timestamptz + i * interval '60 days' AS timestamptz) at`,
		"UPDATE t SET day = day + 1, raw = NULL WHERE day < '2024-03-05' OR day = '2024-03-10'; DELETE FROM t WHERE day = '2024-03-06'; UPDATE t SET day = day - 2 WHERE day = '2024-03-05'", "INSERT INTO visits VALUES (ROW('2024-03-04'))")
	p.capture()
	choices := map[string][]string{
		"DateStyle": {"ISO, DMY", "SQL, DMY", "German", "Postgres, MDY"}, "TimeZone": {"UTC", "GMT", "Asia/Tokyo", "Europe/London"},
		"IntervalStyle": {"postgres", "iso_8601", "sql_standard"}, "bytea_output": {"hex", "escape"}, "lc_monetary": {"C", "C.UTF-8"}, "extra_float_digits": {"1", "0", "-5"},
	}
	random := rand.New(rand.NewPCG(*firstSeed, 0))
	for range 8 {
		command, cfg := start(0, false, "p"), p.config()
		cfg.Settings = make(map[string]string)
		for _, name := range OutputSettings() {
			cfg.Settings[name] = choices[name][random.IntN(len(choices[name]))]
		}
		got, err := p.stream(command, cfg)
		if err != nil {
			t.Fatalf("%v: %v", cfg.Settings, err)
		}
		p.setForNative(cfg.Settings)
		requireSameLines(t, fmt.Sprint(cfg.Settings), transcript(got, false), transcript(p.native(command.Options), true))
	}

	cfg := p.config()
	cfg.Settings = map[string]string{"DateStyle": "German, DMY"}
	_, err := p.stream(start(0, false, "composite"), cfg)
	if requireCode(t, err, "0A000"); !strings.Contains(err.Error(), "DateStyle") {
		t.Errorf("the refusal does not name the setting: %v", err)
	}
	cfg = p.config()
	cfg.Settings = map[string]string{"TimeZone": "Asia/Tokyo"}
	if got, err := p.stream(start(0, false, "composite"), cfg); err != nil || changes(got) != "I public.visits" {
		t.Errorf("with a setting that the type does not heed: %q, %v", changes(got), err)
	}
}
