package credentials

import "testing"

func TestUnknownLeaveNothingBehind(t *testing.T) {
	u := NewUnknown[int](10)
	for i, host := range []string{"a", "b", "a"} {
		u.Add(host, i, nil)
	}
	for i, host := range []string{"a", "b", "a"} {
		u.Remove(host, i)
		u.Remove(host, i)
	}
	if u.Len() != 0 || len(u.from) != 0 {
		t.Errorf("%d are left, from %v", u.Len(), u.from)
	}
}
