package keepalive

import "testing"

func TestValuesAsPostgreSQLSpellsThem(t *testing.T) {
	for _, tc := range []struct {
		name, value string
		want        Settings
	}{
		{"tcp_keepalives_idle", "60", Settings{60}},
		{"TCP_Keepalives_Idle", " 2 min ", Settings{120}},
		{"tcp_keepalives_idle", "1.5h", Settings{5400}},
		{"tcp_keepalives_idle", "0x1d", Settings{29}},
		{"tcp_keepalives_interval", "2500ms", Settings{1: 2}},
		{"tcp_keepalives_count", "010", Settings{2: 8}},
		{"tcp_user_timeout", "5s", Settings{3: 5000}},
		{"tcp_user_timeout", "1e3", Settings{3: 1000}},
		{"tcp_user_timeout", "1d", Settings{3: 86_400_000}},
		{"tcp_other", "1", Settings{}},
	} {
		var got Settings
		if got.Set(tc.name, tc.value); got != tc.want {
			t.Errorf("%s = %q gives %v, want %v", tc.name, tc.value, got, tc.want)
		}
	}
}
