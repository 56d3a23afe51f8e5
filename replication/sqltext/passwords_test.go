package sqltext

import (
	"slices"
	"testing"
)

func TestPasswordsSet(t *testing.T) {
	for text, want := range map[string][]string{
		`ALTER ROLE Postgres PASSWORD NULL; alter /* */ user "A b" with login password 'x'`: {"postgres", "A b"},
		`ALTER ROLE session_user PASSWORD 'x'`:                                              {""},
		`ALTER ROLE "current_user" PASSWORD 'x'`:                                            {"current_user"},
		`ALTER ROLE postgres SET app.password = 'x'`:                                        nil,
		`ALTER ROLE postgres RENAME TO password`:                                            nil,
		`ALTER USER MAPPING FOR postgres SERVER s OPTIONS (SET password 'x')`:               nil,
		`SELECT 'ALTER ROLE postgres PASSWORD NULL'; ALTER; ALTER ROLE`:                     nil,
	} {
		if got := PasswordsSet(text); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}
