package clientcert

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
)

// Authority is what a server verifies clients' certificates with.
type Authority struct {
	Certificates  []byte // the content of ssl_ca_file; empty: the server asks for no certificate
	Revocations   []byte // that of ssl_crl_file
	RevocationDir string // ssl_crl_dir, whose files count without a reload
}

// Equal reports whether two authorities have the same files.
func (a Authority) Equal(other Authority) bool {
	return bytes.Equal(a.Certificates, other.Certificates) && bytes.Equal(a.Revocations, other.Revocations) && a.RevocationDir == other.RevocationDir
}

// Names returns the subjects, as DER, that the server names in a handshake as those of acceptable CAs.
func (a Authority) Names() (names [][]byte) {
	for block := range blocksOf(a.Certificates) {
		if block.Type == "CERTIFICATE" || block.Type == "X509 CERTIFICATE" {
			if subject := parseCertificate(block.Bytes).subject; subject.der != nil {
				names = append(names, subject.der)
			}
		}
	}
	return names
}

// SameNames reports whether two lists of subjects have the same ones, in any order and number.
func SameNames(some, others [][]byte) bool {
	set := func(names [][]byte) map[string]bool {
		all := map[string]bool{}
		for _, der := range names {
			n, _ := parseName(der) // all unreadable names count as one
			all[string(n.canonical)] = true
		}
		return all
	}
	return maps.Equal(set(some), set(others))
}

func (a Authority) checksRevocation() bool { return len(a.Revocations) > 0 || a.RevocationDir != "" }

// Dir returns the contents of those files of a directory whose names match a regular expression, by their names. A
// link that leads nowhere has the content nil.
type Dir func(path, pattern string) (map[string][]byte, error)

// DirError says that ssl_crl_dir could not be read, so that nothing is known about a certificate.
type DirError struct{ Cause error }

func (e *DirError) Error() string { return fmt.Sprintf("read ssl_crl_dir: %v", e.Cause) }

func (e *DirError) Unwrap() error { return e.Cause }

// bundle is the content of PEM files. OpenSSL takes both kinds from ssl_ca_file and from ssl_crl_file.
type bundle struct {
	text         []byte
	certificates []*certificate
	lists        []*list
}

func blocksOf(text []byte) func(yield func(*pem.Block) bool) {
	return func(yield func(*pem.Block) bool) {
		for block, rest := pem.Decode(text); block != nil && yield(block); {
			block, rest = pem.Decode(rest)
		}
	}
}

func parseBundle(text []byte) *bundle {
	b := &bundle{text: text}
	for block := range blocksOf(text) {
		switch block.Type {
		case "CERTIFICATE", "X509 CERTIFICATE":
			b.certificates = append(b.certificates, parseCertificate(block.Bytes))
		case "TRUSTED CERTIFICATE":
			c := parseCertificate(block.Bytes)
			c.Certificate, c.fault = nil, errors.New("has OpenSSL's settings of trust, which the gateway does not support")
			b.certificates = append(b.certificates, c)
		case "X509 CRL":
			b.lists = append(b.lists, parseList(block.Bytes))
		}
	}
	return b
}

// store finds the server's certificates and lists by their names.
type store struct {
	Authority
	files func() *bundle
	inDir sync.Map // has the *bundle that each file of RevocationDir had when it was last read, by its name
}

func newStore(a Authority) *store {
	return &store{Authority: a, files: sync.OnceValue(func() *bundle { return parseBundle(slices.Concat(a.Certificates, []byte("\n"), a.Revocations)) })}
}

// certificatesOf looks into the directory only for a subject that the files lack, as OpenSSL does.
func (s *store) certificatesOf(subject name, dir Dir) (found []*certificate, err error) {
	take := func(b *bundle, hidden bool) {
		for _, c := range b.certificates {
			if !hidden && c.subject.equals(subject) && !slices.ContainsFunc(found, c.equals) {
				found = append(found, c)
			}
		}
	}
	if take(s.files(), false); len(found) == 0 {
		err = s.readDir(dir, subject.hash(), "", take)
	}
	return found, err
}

// listsOf returns an issuer's lists as each version of OpenSSL may find them.
func (s *store) listsOf(issuer name, dir Dir) (views [][]*list, err error) {
	var certain, all []*list
	take := func(b *bundle, hidden bool) {
		for _, l := range b.lists {
			if !l.issuer.equals(issuer) {
				continue
			}
			if all = append(all, l); !hidden {
				certain = all
			}
		}
	}
	take(s.files(), false)
	if err = s.readDir(dir, issuer.hash(), "r", take); len(all) > len(certain) {
		return [][]*list{certain, all}, err
	}
	return [][]*list{all}, err
}

// readDir passes on the files HASH.KIND0, HASH.KIND1 and so on, up to the first one that is missing. hidden says that a
// link before the file leads nowhere. Older versions of OpenSSL stop at such a link, and newer ones go on.
func (s *store) readDir(dir Dir, hash, kind string, take func(b *bundle, hidden bool)) error {
	if s.RevocationDir == "" {
		return nil
	}
	files, err := dir(s.RevocationDir, "^"+hash+"[.]"+kind+"[0-9]+$")
	if err != nil {
		return &DirError{err}
	}
	for i, hidden := 0, false; ; i++ {
		file := hash + "." + kind + strconv.Itoa(i)
		text, exists := files[file]
		if !exists {
			return nil
		}
		hidden = hidden || text == nil
		take(s.parsed(file, text), hidden)
	}
}

func (s *store) parsed(file string, text []byte) *bundle {
	if known, is := s.inDir.Load(file); is && bytes.Equal(known.(*bundle).text, text) {
		return known.(*bundle)
	}
	b := parseBundle(text)
	s.inDir.Store(file, b)
	return b
}
