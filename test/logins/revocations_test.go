package logins

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// The places in which a server has its lists of revocations.
const (
	noLists     = "nowhere"
	listsInFile = "ssl_crl_file"
	listsInDir  = "ssl_crl_dir"
)

// drawnLists are the lists of a pki.
type drawnLists struct {
	place   string
	texts   []string
	retired int // the index of one whose file is removed from the directory, while its link stays; -1: none
	story   string
}

func listURL(ca *member) string {
	return "http://pki.example/" + strings.ReplaceAll(ca.Leaf.Subject.CommonName, " ", "")
}

func issuingPoint(parts ...[]byte) []pkix.Extension {
	return []pkix.Extension{{Id: []int{2, 5, 29, 28}, Critical: true, Value: sequence(parts...)}}
}

// listShapes are the extensions with which a CA writes its list.
func listShapes(ca *member) map[string][]pkix.Extension {
	at := func(url string) []byte { return tagged(0, tagged(0, primitive(6, url))) }
	const yes = "\xff"
	return map[string][]pkix.Extension{
		"plain":            nil,
		"as of step-ca":    issuingPoint(at(listURL(ca)), primitive(1, yes)),
		"at its place":     issuingPoint(at(listURL(ca))),
		"at another place": issuingPoint(at(listURL(ca) + "-2")),
		"of users":         issuingPoint(primitive(1, yes)),
		"of CAs":           issuingPoint(primitive(2, yes)),
		"of some reasons":  issuingPoint(primitive(3, "\x06\x40")),
		"indirect":         issuingPoint(primitive(4, yes)),
		"unknown":          {{Id: []int{1, 3, 9999, 1}, Critical: true, Value: sequence()}},
		"delta":            {{Id: []int{2, 5, 29, 27}, Critical: true, Value: encoded(1)}},
	}
}

// drawLists gives most CAs one list, and some none or several. No two have the same age, or their order would decide.
func (p *pki) drawLists(d dice, place string) drawnLists {
	all := drawnLists{place: place, retired: -1, story: "\tthe lists are in: " + place + "\n"}
	if place == noLists {
		return all
	}
	for i, ca := range p.cas {
		ages := d.Perm(3)[:pick(d, 1, 1, 1, 1, 1, 1, 2, 2, 3)]
		if i > 0 && d.chance(5) {
			ages = nil
		}
		for _, age := range ages {
			shape := "plain"
			if ca.issuer != nil && d.chance(40) {
				shape = pick(d, "as of step-ca", "as of step-ca", "at its place")
			} else if d.chance(20) {
				shape = pick(d, "as of step-ca", "at its place", "at another place", "of users", "of CAs", "of some reasons", "indirect", "unknown", "delta")
			}
			list := &x509.RevocationList{Number: big.NewInt(int64(9 - age)), ThisUpdate: time.Now().Add(-time.Duration(2+age) * time.Hour), NextUpdate: time.Now().Add(24 * time.Hour),
				ExtraExtensions: listShapes(ca)[shape]}
			if d.chance(5) {
				list.NextUpdate, shape = time.Now().Add(-time.Hour), shape+", expired"
			}
			for _, m := range slices.Concat(p.cas, p.clients) {
				if m.issuer == ca && d.chance(12) {
					const keyCompromise, hold, removeFromCRL = 1, 6, 8
					entry := x509.RevocationListEntry{SerialNumber: m.Leaf.SerialNumber, RevocationTime: list.ThisUpdate, ReasonCode: pick(d, 0, keyCompromise, hold, removeFromCRL)}
					list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
					shape += fmt.Sprintf(", revokes %v for reason %d", entry.SerialNumber, entry.ReasonCode)
				}
			}
			signer := *ca.Leaf
			if signer.KeyUsage = x509.KeyUsageCRLSign; signer.SubjectKeyId == nil { // package x509 insists on both
				signer.SubjectKeyId = []byte{1}
			}
			der, err := x509.CreateRevocationList(rand.Reader, list, &signer, ca.PrivateKey.(crypto.Signer))
			must(p.t, err)
			all.texts = append(all.texts, inPEM("X509 CRL", der))
			all.story += fmt.Sprintf("\tlist %d of %s, age %d: %s\n", len(all.texts)-1, ca.Leaf.Subject.CommonName, age, shape)
		}
	}
	if place == listsInDir && d.chance(50) {
		all.retired = d.IntN(len(all.texts))
		all.story += fmt.Sprintf("\tonly the link of list %d is left\n", all.retired)
	}
	return all
}

// writePKI replaces the files that all servers share, and has their settings name them. It reloads nothing.
func (s *site) writePKI(caFile string, lists drawnLists) {
	s.write(s.path("company-ca.pem"), caFile)
	s.write(s.path("company-crl.pem"), strings.Join(lists.texts, ""))
	dir := s.path("lists")
	must(s.t, os.RemoveAll(dir))
	must(s.t, os.Mkdir(dir, 0o755))
	var settings string
	switch lists.place {
	case listsInFile:
		settings = fmt.Sprintf("ssl_crl_file = '%s'\n", s.path("company-crl.pem"))
	case listsInDir:
		settings = fmt.Sprintf("ssl_crl_dir = '%s'\n", dir)
		for i, text := range lists.texts {
			s.write(filepath.Join(dir, fmt.Sprint(i, ".crl")), text)
		}
		s.run(exec.Command("openssl", "rehash", dir))
		must(s.t, os.RemoveAll(filepath.Join(dir, fmt.Sprint(lists.retired, ".crl"))))
	}
	s.write(s.path("lists.conf"), settings)
}
