package backup

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"quorate/paxosgroup"
	"quorate/sidecar/host/credentials"
)

// use reads everything that a restore would, and returns the first objection.
func (f *fixture) use(a *Archive) error {
	ctx := f.t.Context()
	images, badImages, err := a.Images(ctx)
	if err != nil {
		return err
	}
	_, badNotes, err := a.Notes(ctx)
	if err != nil {
		return err
	}
	l, err := a.Log(ctx, nil)
	if err != nil {
		return err
	}
	if bad := slices.Concat(badImages, badNotes, l.Problems); len(bad) > 0 {
		return bad[0].Err
	}
	for _, img := range images {
		if _, _, err := fetchImage(ctx, a, img); err != nil {
			return err
		}
	}
	_, err = readLog(ctx, l, MainGroup, 0)
	return err
}

// Any byte of any object that changes, goes missing or is added is noticed by a restore, and by a
// check that has no private key.
func TestFlippedByte(t *testing.T) {
	for _, plain := range []bool{false, true} {
		t.Run(fmt.Sprintf("plain=%t", plain), func(t *testing.T) {
			f := newFixture(t)
			step := 23 // signatures are slow to check
			if plain {
				f.Archive, step = f.with(Keys{Unsigned: true}), 3
			}
			keyless := f.with(Keys{Roots: f.keys.Roots, Unsigned: plain})
			f.image(2)
			f.log(0, 5)
			if err := errors.Join(f.RecordBreak(t.Context(), r1, Break{Kind: Hole, Group: 1, Last: 1}), f.use(f.Archive)); err != nil {
				t.Fatal(err)
			}
			for _, o := range must(f.store.List(t.Context(), "")) {
				original := must(os.ReadFile(f.path(o.Name)))
				changes := map[string]func([]byte) []byte{
					"last byte flipped": flip(-1),
					"cut short":         func(b []byte) []byte { return b[:len(b)-1] },
					"emptied":           func(b []byte) []byte { return nil },
				}
				if !strings.Contains(o.Name, "/notes/") { // nothing is read after a note's header
					changes["extended"] = func(b []byte) []byte { return append(b, 0) }
				}
				for at := 0; at < len(original); at += step {
					changes[fmt.Sprintf("byte %d flipped", at)] = flip(at)
				}
				for what, change := range changes {
					f.rewrite(o.Name, change)
					if err := f.use(f.Archive); !errors.Is(err, ErrDamaged) {
						t.Fatalf("%s, %s: a restore gets %v", o.Name, what, err)
					}
					if r := must(keyless.Check(t.Context())); len(r.Problems) != 1 {
						t.Fatalf("%s, %s: the check finds %v", o.Name, what, r.Problems)
					}
					if err := os.WriteFile(f.path(o.Name), original, 0o600); err != nil {
						t.Fatal(err)
					}
				}
			}
		})
	}
}

// resum gives an object whose header was edited a matching checksum.
func resum(object []byte) []byte {
	end := len(magic) + 2
	for range 2 {
		end += 4 + int(binary.BigEndian.Uint32(object[end:]))
	}
	sum := sha256.Sum256(object[:end])
	copy(object[end:], sum[:])
	return object
}

func TestForeignSignature(t *testing.T) {
	f := newFixture(t)
	signedBy := func(k *credentials.Keeper) *Archive { return f.with(Keys{Certificate: k.Certificate}) }
	otherCluster := signedBy(certify(t, f.ca, credentials.Identity{Region: "r1"}))
	otherCluster.clusterID = "00000000000000bb"
	late := f.with(f.keys)
	late.now = func() time.Time { return f.clock.Add(2000 * time.Hour) }
	for name, tc := range map[string]struct {
		by   *Archive
		edit func([]byte) []byte
	}{
		"another CA":              {by: signedBy(certify(t, must(credentials.NewAuthority(t.TempDir(), "shop")), credentials.Identity{Region: "r1"}))},
		"a client of the feed":    {by: signedBy(certify(t, f.ca, credentials.Identity{Role: credentials.RoleFeed}))},
		"another region":          {by: signedBy(certify(t, f.ca, credentials.Identity{Region: "r2"}))},
		"no signature":            {by: f.with(Keys{})},
		"an expired certificate":  {by: late},
		"another cluster's copy":  {by: otherCluster},
		"a header that is edited": {f.Archive, func(b []byte) []byte { return resum(bytes.Replace(b, []byte(`"last":5`), []byte(`"last":4`), 1)) }},
	} {
		t.Run(name, func(t *testing.T) {
			object := must(tc.by.seal(&header{Log: &logHeader{Pieces: []Piece{{Group: 1, Last: 5}}}}, r1, nil))
			if tc.edit != nil {
				object = tc.edit(object)
			}
			if _, err := f.readHeader(bytes.NewReader(object)); !errors.Is(err, ErrForeign) {
				t.Errorf("got %v, want ErrForeign", err)
			}
		})
	}
	t.Run("the archiver continues after the last object of its own", func(t *testing.T) {
		own := f.log(0, 5)
		must(f.with(Keys{Unsigned: true}).WriteLog(t.Context(), r1, f.clock, []Run{runOf(MainGroup, 5, 9)}))
		if head, problems, err := f.Head(t.Context()); err != nil || head.Name != own.Name || len(problems) != 1 {
			t.Errorf("head %v, problems %v, %v", head, problems, err)
		}
		if err := f.use(f.with(Keys{Roots: f.keys.Roots, Identities: f.keys.Identities, Unsigned: true})); err != nil {
			t.Errorf("with --unsigned: %v", err)
		}
	})
}

// Certificates of other CAs than paxosctl's have other keys. A backup outlives them.
func TestKindsOfCertificate(t *testing.T) {
	_, edwards, _ := ed25519.GenerateKey(nil)
	for _, key := range []crypto.Signer{edwards, must(rsa.GenerateKey(rand.Reader, 2048)), must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))} {
		f := newFixture(t)
		f.clock = f.clock.AddDate(-1, 0, 0)
		template := &x509.Certificate{
			NotBefore: f.clock.Add(-time.Hour), NotAfter: f.clock.Add(time.Hour), URIs: []*url.URL{must(url.Parse("quorate://shop/r1"))},
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		}
		der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
		roots := x509.NewCertPool()
		roots.AddCert(must(x509.ParseCertificate(der)))
		f.Archive = f.with(Keys{
			Certificate: func() *tls.Certificate { return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key} },
			Roots:       func() *x509.CertPool { return roots },
		})
		f.log(0, 3)
		f.clock = time.Now()
		if err := f.use(f.Archive); err != nil {
			t.Errorf("%T: %v", key, err)
		}
	}
}

func TestEncryption(t *testing.T) {
	f := newFixture(t)
	img := f.image(2)
	f.log(0, 5)
	for _, o := range must(f.store.List(t.Context(), "")) {
		if stored := must(os.ReadFile(f.path(o.Name))); bytes.Contains(stored, []byte(secret)) || !bytes.Contains(stored, []byte("age-encryption.org")) {
			t.Errorf("%s is not encrypted", o.Name)
		}
	}
	for _, identities := range [][]age.Identity{nil, {must(age.GenerateHybridIdentity())}} {
		a := f.with(Keys{Roots: f.keys.Roots, Identities: identities})
		_, _, imageErr := fetchImage(t.Context(), a, img)
		_, logErr := readLog(t.Context(), must(a.Log(t.Context(), nil)), MainGroup, 0)
		if !errors.Is(imageErr, ErrNoIdentity) || !errors.Is(logErr, ErrNoIdentity) {
			t.Errorf("with %d other keys: %v; %v", len(identities), imageErr, logErr)
		}
	}
}

func TestNewerFormat(t *testing.T) {
	f := newFixture(t)
	f.image(1)
	o := f.log(0, 1)
	f.image(1)
	f.rewrite(o.Name, func(b []byte) []byte { b[len(magic)+1] = formatDatabases + 1; return resum(b) })
	if err := f.use(f.Archive); !errors.Is(err, ErrFormat) {
		t.Errorf("a restore gets %v", err)
	}
	if _, err := f.PlanExpiry(t.Context(), 0, Uptime{}); !errors.Is(err, ErrFormat) {
		t.Errorf("expiry gets %v", err)
	}
}

// FuzzObject feeds the decoders of an object, each behind the checksum that would stop a fuzzer.
func FuzzObject(f *testing.F) {
	a := New(nil, clusterID, Keys{Unsigned: true})
	raw := AppendEntries(nil, runOf(MainGroup, 4, 9).Entries)
	h := &header{Log: &logHeader{Pieces: []Piece{{Group: 1, After: 4, Last: 9}}}}
	object := must(a.seal(h, r1, raw))
	f.Add(object, uint8(0))
	f.Add(object[len(object)-int(h.Body.Bytes):], uint8(0))
	f.Add(raw, uint8(5))
	f.Add([]byte(`{"cluster_id":"`+clusterID+`","log":{"pieces":[{"group":1,"after":9,"last":4}]}}`), uint8(0))
	f.Fuzz(func(t *testing.T, b []byte, count uint8) {
		framed := resum(append(appendField(appendField([]byte(magic+"\x00\x01"), b), nil), make([]byte, sha256.Size)...))
		for _, object := range [][]byte{b, framed} {
			if _, err := a.readHeader(bytes.NewReader(object)); err != nil && !unusable(err) {
				t.Fatalf("header: %v", err)
			}
		}
		d := newDigest()
		d.Write(b)
		body := must(a.keys.newBodyReader(bytes.NewReader(b), Body{Bytes: d.bytes, SHA256: d.String(), RawBytes: int64(len(raw))}))
		defer body.close()
		var decoded bytes.Buffer
		if _, err := decoded.ReadFrom(body); err == nil && decoded.Len() != len(raw) || err != nil && !errors.Is(err, ErrDamaged) {
			t.Fatalf("body: %d bytes, %v", decoded.Len(), err)
		}
		entries, _, err := DecodeEntries(b, 4, 4+paxosgroup.Slot(count))
		if err != nil {
			return
		}
		again, rest, err := DecodeEntries(AppendEntries(nil, entries), 4, 4+paxosgroup.Slot(count))
		if err != nil || len(rest) > 0 || !reflect.DeepEqual(again, entries) {
			t.Fatalf("entries %v come back as %v, %v", entries, again, err)
		}
	})
}
