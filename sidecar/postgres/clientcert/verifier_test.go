package clientcert

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"testing"
	"time"
)

// TestChains in test/logins compares this package with a server, on chains and lists that it draws.

func TestAShortRSAKeyIsRefusedAnywhereInTheChain(t *testing.T) {
	short, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	long, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	ca := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "clients"}, NotAfter: now.Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	client := &x509.Certificate{SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "billing"}, NotAfter: now.Add(time.Hour)}
	issue := func(template *x509.Certificate, key, signer *rsa.PrivateKey) []byte {
		der, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), signer)
		if err != nil {
			t.Fatal(err)
		}
		return der
	}
	for _, tc := range []struct {
		ca, client *rsa.PrivateKey
		accepted   bool
	}{{long, long, true}, {long, short, false}, {short, long, false}} {
		a := Authority{Certificates: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issue(ca, tc.ca, tc.ca)})}
		if _, err := NewVerifier(a).Verify([][]byte{issue(client, tc.client, tc.ca)}, nil, now); (err == nil) != tc.accepted {
			t.Errorf("a CA with %d bits and a client with %d: %v", tc.ca.N.BitLen(), tc.client.N.BitLen(), err)
		}
	}
}

// Any client can send any bytes as its certificates.
func FuzzCertificate(f *testing.F) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		f.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "ca.example"}, NotAfter: time.Now().Add(time.Hour), IsCA: true,
		BasicConstraintsValid: true, DNSNames: []string{"ca.example"}, PermittedDNSDomains: []string{"example"}, CRLDistributionPoints: []string{"http://ca.example/list"}}
	ca, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		f.Fatal(err)
	}
	v := NewVerifier(Authority{Certificates: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca})})
	f.Add(ca[:len(ca)-1], ca)
	f.Add(append(ca[:len(ca)-1:len(ca)-1], ^ca[len(ca)-1]), []byte{})
	f.Fuzz(func(t *testing.T, leaf, issuer []byte) {
		if _, err := v.Verify([][]byte{leaf, issuer}, nil, time.Now()); err == nil && string(leaf) != string(ca) {
			t.Errorf("a certificate that the CA has not signed is accepted: %x", leaf)
		}
	})
}
