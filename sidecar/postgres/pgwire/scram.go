package pgwire

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// SCRAM-SHA-256 (RFC 5802, RFC 7677) from both ends: the gateway checks a client's proof
// against the role's verifier, and learns from it the ClientKey, with which it proves the
// same to the server. That key lets in as that role, like the password, but the password
// cannot be found from it.

// Names and limits of the mechanism.
const (
	Mechanism      = "SCRAM-SHA-256"
	mechanismBound = "SCRAM-SHA-256-PLUS"
	nonceBytes     = 18
	SASLBytesMax   = 1024 // of one message of a client, as in PostgreSQL
)

// Errors of an exchange. Any other one means a wrong password.
var (
	errProof    = errors.New("the proof does not match")
	ErrExchange = errors.New("malformed SCRAM message")
	ErrBinding  = errors.New("SCRAM channel binding check failed")
)

// Verifier is what a server stores instead of a password.
type Verifier struct {
	Salt                 []byte
	Iterations           int
	StoredKey, ServerKey []byte
}

// Matches reports whether a client that has this key knows the password.
func (v Verifier) Matches(clientKey []byte) bool {
	hashed := sha256.Sum256(clientKey)
	return subtle.ConstantTimeCompare(hashed[:], v.StoredKey) == 1
}

// SCRAMServer is the server's side of one log-in.
type SCRAMServer struct {
	verifier Verifier
	binding  []byte // data of the channel, of the type tls-server-end-point; nil: none is offered
	nonce    string // the server's part

	bound       bool   // the client chose the mechanism with channel binding
	header      string // GS2 header of the client
	clientFirst string // its first message, without that header
	serverFirst string
}

// NewSCRAMServer begins an exchange with a client. binding is the result of ChannelBinding, or nil.
func NewSCRAMServer(verifier Verifier, binding []byte) *SCRAMServer {
	return &SCRAMServer{verifier: verifier, binding: binding, nonce: newNonce()}
}

func newNonce() string {
	b := make([]byte, nonceBytes)
	_, _ = rand.Read(b) // never fails
	return base64.StdEncoding.EncodeToString(b)
}

// Mechanisms lists what is offered, the best first.
func (e *SCRAMServer) Mechanisms() []string {
	if e.binding != nil {
		return []string{mechanismBound, Mechanism}
	}
	return []string{Mechanism}
}

// First takes the client's first message and returns the answer.
func (e *SCRAMServer) First(chosen string, message []byte) ([]byte, error) {
	switch {
	case chosen == mechanismBound && e.binding != nil:
		e.bound = true
	case chosen != Mechanism:
		return nil, fmt.Errorf("%w: unknown mechanism", ErrExchange)
	}
	flag, rest, ok := strings.Cut(string(message), ",")
	authorization, rest, ok2 := strings.Cut(rest, ",")
	if !ok || !ok2 {
		return nil, ErrExchange
	}
	switch {
	case authorization != "":
		return nil, fmt.Errorf("%w: an authorization identity is not supported", ErrExchange)
	case e.bound && flag != "p=tls-server-end-point", !e.bound && flag != "n" && flag != "y":
		return nil, fmt.Errorf("%w: channel binding", ErrExchange)
	case flag == "y" && e.binding != nil:
		// The client supports it and was made to believe that this side does not.
		return nil, ErrBinding
	}
	e.header, e.clientFirst = flag+",,", rest
	// The name is ignored, as in PostgreSQL: the start-up packet had it.
	name, rest, ok := strings.Cut(rest, ",")
	nonce, _, _ := strings.Cut(rest, ",") // extensions may follow
	if !ok || !strings.HasPrefix(name, "n=") || !strings.HasPrefix(nonce, "r=") || !printable(nonce[2:]) {
		return nil, ErrExchange
	}
	e.serverFirst = fmt.Sprintf("%s%s,s=%s,i=%d", nonce, e.nonce, base64.StdEncoding.EncodeToString(e.verifier.Salt), e.verifier.Iterations)
	return []byte(e.serverFirst), nil
}

// Final takes the client's last message. It returns the answer and the client's key.
func (e *SCRAMServer) Final(message []byte) (answer, clientKey []byte, err error) {
	at := bytes.LastIndex(message, []byte(",p="))
	if at < 0 {
		return nil, nil, ErrExchange
	}
	withoutProof := string(message[:at])
	proof, err := base64.StdEncoding.DecodeString(string(message[at+3:]))
	if err != nil || len(proof) != sha256.Size {
		return nil, nil, ErrExchange
	}
	channel, rest, _ := strings.Cut(withoutProof, ",")
	nonce, _, _ := strings.Cut(rest, ",")
	data := []byte(e.header)
	if e.bound {
		data = append(data, e.binding...)
	}
	if channel != "c="+base64.StdEncoding.EncodeToString(data) {
		return nil, nil, ErrBinding
	}
	if want, _, _ := strings.Cut(e.serverFirst, ","); nonce != want {
		return nil, nil, fmt.Errorf("%w: another nonce", ErrExchange)
	}
	conversation := e.clientFirst + "," + e.serverFirst + "," + withoutProof
	clientKey = make([]byte, sha256.Size)
	subtle.XORBytes(clientKey, proof, sign(e.verifier.StoredKey, conversation))
	if !e.verifier.Matches(clientKey) {
		return nil, nil, errProof
	}
	return []byte("v=" + base64.StdEncoding.EncodeToString(sign(e.verifier.ServerKey, conversation))), clientKey, nil
}

// printable reports whether a nonce consists of the characters that are allowed there.
func printable(nonce string) bool {
	for _, c := range []byte(nonce) {
		if c < 0x21 || c > 0x7e || c == ',' {
			return false
		}
	}
	return nonce != ""
}

func sign(key []byte, text string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

// SCRAMClient is the client's side of a log-in at the server, with the keys of an exchange.
type SCRAMClient struct {
	clientKey []byte
	verifier  Verifier
	nonce     string
	signature []byte // that the server must answer with
}

// NewSCRAMClient begins an exchange with a server.
func NewSCRAMClient(clientKey []byte, verifier Verifier) *SCRAMClient {
	return &SCRAMClient{clientKey: clientKey, verifier: verifier, nonce: newNonce()}
}

const withoutBinding = "n,,"

// First returns the client's first message.
func (p *SCRAMClient) First() []byte { return []byte(withoutBinding + p.bare()) }

func (p *SCRAMClient) bare() string { return "n=,r=" + p.nonce }

// Final answers the server's first message.
func (p *SCRAMClient) Final(serverFirst []byte) ([]byte, error) {
	nonce, rest, _ := strings.Cut(string(serverFirst), ",")
	salt, count, _ := strings.Cut(rest, ",")
	if !strings.HasPrefix(nonce, "r="+p.nonce) {
		return nil, ErrExchange
	}
	if salt != "s="+base64.StdEncoding.EncodeToString(p.verifier.Salt) || count != "i="+strconv.Itoa(p.verifier.Iterations) {
		return nil, errors.New("the password was changed during the log-in")
	}
	withoutProof := "c=" + base64.StdEncoding.EncodeToString([]byte(withoutBinding)) + "," + nonce
	conversation := p.bare() + "," + string(serverFirst) + "," + withoutProof
	is := make([]byte, sha256.Size)
	subtle.XORBytes(is, p.clientKey, sign(p.verifier.StoredKey, conversation))
	p.signature = sign(p.verifier.ServerKey, conversation)
	return []byte(withoutProof + ",p=" + base64.StdEncoding.EncodeToString(is)), nil
}

// Check checks that the server knows the password too.
func (p *SCRAMClient) Check(serverFinal []byte) error {
	if string(serverFinal) != "v="+base64.StdEncoding.EncodeToString(p.signature) || p.signature == nil {
		return errors.New("the server does not know the password's verifier")
	}
	return nil
}

// ChannelBinding is the channel binding of type tls-server-end-point (RFC 5929); nil: it is not
// defined for the certificate.
func ChannelBinding(cert *x509.Certificate) []byte {
	if cert == nil {
		return nil
	}
	switch cert.SignatureAlgorithm {
	case x509.SHA384WithRSA, x509.ECDSAWithSHA384, x509.SHA384WithRSAPSS:
		sum := sha512.Sum384(cert.Raw)
		return sum[:]
	case x509.SHA512WithRSA, x509.ECDSAWithSHA512, x509.SHA512WithRSAPSS:
		sum := sha512.Sum512(cert.Raw)
		return sum[:]
	case x509.SHA256WithRSA, x509.ECDSAWithSHA256, x509.SHA256WithRSAPSS, x509.SHA1WithRSA, x509.ECDSAWithSHA1:
		sum := sha256.Sum256(cert.Raw)
		return sum[:]
	}
	return nil
}
