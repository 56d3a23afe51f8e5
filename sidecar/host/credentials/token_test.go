package credentials

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestTokenBringsACertificate(t *testing.T) {
	ca, err := NewAuthority(t.TempDir(), "prod")
	if err != nil {
		t.Fatal(err)
	}
	issued, err := ca.Invite("r4", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	issued.Peers = []string{"[::1]:7460", "a_b.example.com:7460"}
	text, err := issued.Text()
	if err != nil {
		t.Fatal(err)
	}
	for _, damaged := range []string{"", text[1:], text[:len(text)-4], text[:100] + text[104:], tokenPrefix} {
		if _, err := ParseToken(damaged); err == nil {
			t.Errorf("a token of %d instead of %d characters is accepted", len(damaged), len(text))
		}
	}
	token, err := ParseToken(" " + text[:80] + "\r\n" + text[80:] + "\n")
	if err != nil || strings.Join(token.Peers, " ") != strings.Join(issued.Peers, " ") {
		t.Fatalf("%v, %v", token.Peers, err)
	}
	keeper, err := token.Keeper()
	if err != nil {
		t.Fatal(err)
	}
	if id := keeper.Identity(); id.Invited != "r4" || AnyRegion(id) == nil || AnyRole(id) == nil || RegionOrInvited(id) != nil {
		t.Errorf("the token's holder is %+v", id)
	}

	dir := t.TempDir()
	files := Files{CA: filepath.Join(dir, "ca.crt"), Cert: filepath.Join(dir, "r4.crt"), Key: filepath.Join(dir, "r4.key")}
	key, err := EnsureKey(files.Key)
	if again, _ := EnsureKey(files.Key); err != nil || !bytes.Equal(key, again) {
		t.Fatalf("a second attempt has another key: %v", err)
	}
	certificate, err := ca.Certify("r4", key, []string{"localhost"}, time.Hour)
	if err == nil {
		err = token.Install(files, certificate)
	}
	if err != nil {
		t.Fatal(err)
	}
}
