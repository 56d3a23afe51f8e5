package pgwire

import (
	"bytes"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"strings"
	"testing"
)

// secretOf returns the ClientKey and the verifier of a password.
func secretOf(t *testing.T, password string) ([]byte, Verifier) {
	t.Helper()
	v := Verifier{Salt: []byte("0123456789abcdef"), Iterations: 4096}
	salted, err := pbkdf2.Key(sha256.New, password, v.Salt, v.Iterations, sha256.Size)
	if err != nil {
		t.Fatal(err)
	}
	clientKey := sign(salted, "Client Key")
	stored := sha256.Sum256(clientKey)
	v.StoredKey, v.ServerKey = stored[:], sign(salted, "Server Key")
	return clientKey, v
}

// The two ends of this package understand each other, and the server's end recovers the
// key that the client's end had.
func TestExchange(t *testing.T) {
	key, verifier := secretOf(t, "secret")
	other, _ := secretOf(t, "other")
	for _, tc := range []struct {
		name string
		key  []byte
		want error
	}{{"right", key, nil}, {"wrong", other, errProof}} {
		t.Run(tc.name, func(t *testing.T) {
			e, p := NewSCRAMServer(verifier, nil), NewSCRAMClient(tc.key, verifier)
			challenge, err := e.First(Mechanism, p.First())
			if err != nil {
				t.Fatal(err)
			}
			answer, err := p.Final(challenge)
			if err != nil {
				t.Fatal(err)
			}
			last, got, err := e.Final(answer)
			if !errors.Is(err, tc.want) {
				t.Fatalf("got %v, want %v", err, tc.want)
			}
			if err != nil {
				return
			}
			if !hmac.Equal(got, key) {
				t.Error("another key was recovered")
			}
			if err := p.Check(last); err != nil {
				t.Error(err)
			}
			if err := p.Check([]byte("v=" + base64.StdEncoding.EncodeToString(key))); err == nil {
				t.Error("a server that does not know the verifier is believed")
			}
		})
	}
}

func TestExchangeRefuses(t *testing.T) {
	_, verifier := secretOf(t, "secret")
	for _, tc := range []struct {
		name, Mechanism, first string
		binding                []byte
		want                   error
	}{
		{name: "another mechanism", Mechanism: "PLAIN", first: "n,,n=,r=abc", want: ErrExchange},
		{name: "binding that is not offered", Mechanism: mechanismBound, first: "p=tls-server-end-point,,n=,r=abc", want: ErrExchange},
		{name: "binding without its mechanism", Mechanism: Mechanism, first: "p=tls-server-end-point,,n=,r=abc", binding: []byte("x"), want: ErrExchange},
		{name: "binding of another type", Mechanism: mechanismBound, first: "p=tls-unique,,n=,r=abc", binding: []byte("x"), want: ErrExchange},
		{name: "mechanism without its binding", Mechanism: mechanismBound, first: "n,,n=,r=abc", binding: []byte("x"), want: ErrExchange},
		{name: "offer withheld from the client", Mechanism: Mechanism, first: "y,,n=,r=abc", binding: []byte("x"), want: ErrBinding},
		{name: "authorization identity", Mechanism: Mechanism, first: "n,a=admin,n=,r=abc", want: ErrExchange},
		{name: "mandatory extension", Mechanism: Mechanism, first: "n,,m=x,n=,r=abc", want: ErrExchange},
		{name: "no nonce", Mechanism: Mechanism, first: "n,,n=,r=", want: ErrExchange},
		{name: "nonce that cannot be printed", Mechanism: Mechanism, first: "n,,n=,r=a\x00b", want: ErrExchange},
		{name: "nothing", Mechanism: Mechanism, want: ErrExchange},
		{name: "a client without binding", Mechanism: Mechanism, first: "n,,n=,r=abc", binding: []byte("x")},
		{name: "a client that is offered none", Mechanism: Mechanism, first: "y,,n=,r=abc"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, err := NewSCRAMServer(verifier, tc.binding).First(tc.Mechanism, []byte(tc.first)); !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
}

// Whatever a client sends, the exchange neither panics nor lets it in.
func FuzzExchange(f *testing.F) {
	f.Add([]byte("n,,n=,r=abc"), []byte("c=biws,r=abc,p=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="))
	f.Add([]byte("y,,n=,r=abc,x=y"), []byte(",p=,p="))
	f.Fuzz(func(t *testing.T, first, final []byte) {
		e := NewSCRAMServer(Verifier{Salt: []byte("salt"), Iterations: 1, StoredKey: make([]byte, 32), ServerKey: make([]byte, 32)}, nil)
		challenge, err := e.First(Mechanism, first)
		if err != nil {
			return
		}
		if len(challenge) > len(first)+100 {
			t.Fatalf("%d bytes are answered with %d", len(first), len(challenge))
		}
		// With the right nonce the message gets further.
		nonce, _, _ := strings.Cut(string(challenge), ",")
		for _, message := range [][]byte{final, bytes.Replace(final, []byte("r=abc"), []byte(nonce), 1)} {
			if _, _, err := e.Final(message); err == nil {
				t.Fatal("let in")
			}
		}
	})
}
