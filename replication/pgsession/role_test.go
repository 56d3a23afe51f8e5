package pgsession

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestDSNAs(t *testing.T) {
	for dsn, want := range map[string]string{
		"postgres://me@/app?host=/tmp":                                `-c role=the\ boss`,
		"postgres://me@/app?options=-c%20work_mem%3D1MB&host=/tmp":    `-c role=the\ boss -c work_mem=1MB`,
		"postgres://me:a+b@/app?application_name=a+b&host=/tmp":       `-c role=the\ boss`,
		"host=/tmp user=me dbname=app":                                `-c role=the\ boss`,
		`host=/tmp user=me dbname=app options='-c search_path=it\'s'`: `-c role=the\ boss -c search_path=it's`,
	} {
		before, err := pgconn.ParseConfig(dsn)
		if err != nil {
			t.Fatal(err)
		}
		changed, err := DSNAs(dsn, "the boss")
		if err != nil {
			t.Errorf("%s: %v", dsn, err)
			continue
		}
		now, err := pgconn.ParseConfig(changed)
		if err != nil {
			t.Errorf("%s: %v", changed, err)
			continue
		}
		if now.RuntimeParams["options"] != want || now.User != before.User || now.Password != before.Password || now.Host != before.Host ||
			now.Database != before.Database || now.RuntimeParams["application_name"] != before.RuntimeParams["application_name"] {
			t.Errorf("%s becomes %s: options %q, want %q", dsn, changed, now.RuntimeParams["options"], want)
		}
	}
}
