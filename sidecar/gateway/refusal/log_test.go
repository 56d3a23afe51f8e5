package refusal

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestLogIsLimitedForEachAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		l := NewLog(slog.New(slog.NewTextHandler(&out, nil)))
		refuse := func(host byte, role string) {
			l.Refused(Login{Role: role, Client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, host}), 4711)}, New(CodePassword, "wrong password"))
		}
		expect := func(text string, want int) {
			t.Helper()
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("%d lines have %q, want %d", got, text, want)
			}
		}
		for range 1000 {
			refuse(0, "noisy")
		}
		for host := range byte(addressesMax + 4) {
			refuse(host+1, "quiet")
		}
		expect("role=noisy", linesPerAddress)
		expect("role=quiet", addressesMax-1)
		time.Sleep(logPeriod)
		synctest.Wait()
		expect("address=192.0.2.0 count=980", 1)
		expect("address=others count=5", 1)

		out.Reset()
		refuse(0, "two\nlines"+strings.Repeat("x", 10_000))
		if expect("\n", 1); out.Len() > 1000 {
			t.Errorf("a line of %d bytes", out.Len())
		}
		out.Reset()
		l.Refused(Login{Client: netip.MustParseAddrPort("[::1]:1")}, &Error{Raw: New("3D000", "no such database").Encode()})
		expect(`code=3D000 reason="no such database"`, 1)
		l.Flush()
	})
}

func TestARelayedErrorGivesItsCodeAndNotItsText(t *testing.T) {
	got := (&Error{Raw: New("28P01", "a value").Encode()}).Error()
	if !strings.Contains(got, "28P01") || strings.Contains(got, "a value") {
		t.Errorf("got %q", got)
	}
}
