package logins

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
)

// drawn is the kind of the certificates of a pki. Their names are numbers.
const drawn = "drawn"

// pki is a drawn set of CAs, their clients and their lists of revocations. Most of it is ordinary, so that one
// oddity decides about a client.
type pki struct {
	*authority
	cas     []*member
	clients []*member
	caFile  string
	lists   drawnLists
}

// member is a CA or a client.
type member struct {
	*tls.Certificate
	issuer   *member // nil: a root
	inFile   bool    // ssl_ca_file has it
	oddities []string
	key      certificate // by which a login names a client
}

func (m *member) String() string {
	text := fmt.Sprintf("%s (serial %v, in the file %t) %v", m.Leaf.Subject, m.Leaf.SerialNumber, m.inFile, m.oddities)
	if m.key.kind != "" {
		text = fmt.Sprintf("client %s, which sends %d: %s", m.key.name, len(m.Certificate.Certificate), text)
	}
	if m.issuer != nil {
		text += " of " + m.issuer.Leaf.Subject.CommonName
	}
	return text
}

func (p *pki) String() string {
	var text strings.Builder
	for _, m := range slices.Concat(p.cas, p.clients) {
		fmt.Fprintf(&text, "\t%v\n", m)
	}
	return text.String() + p.lists.story
}

// isNamedIn reports whether a text names one of the CAs above a client.
func (p *pki) isNamedIn(text string, c certificate) bool {
	for _, client := range p.clients {
		for ca := client.issuer; client.key == c && ca != nil; ca = ca.issuer {
			if strings.Contains(text, fmt.Sprintf("%q", ca.Leaf.Subject)) {
				return true
			}
		}
	}
	return false
}

// oddity changes the template of a certificate.
type oddity struct {
	name  string
	apply func(*x509.Certificate)
}

// ofPartner confines a CA to names that most clients do not have. Go's verifier passes over such a constraint.
var ofPartner = oddity{`permits O="Partner", critical false`, constrain(false, permitted, organization("Partner"))}

// drawPKI draws the oddities of the first root too, unless they are given.
func (a *authority) drawPKI(d dice, ofRoot ...oddity) *pki {
	p := &pki{authority: a}
	for i := range 2 + d.IntN(4) {
		ca := &member{inFile: true}
		if i > 0 && d.chance(85) {
			ca.issuer, ca.inFile = pick(d, p.cas...), d.chance(60)
		}
		template := &x509.Certificate{Subject: pkix.Name{CommonName: fmt.Sprint("ca ", a.serial), Organization: []string{"Corp"}}, IsCA: true, BasicConstraintsValid: true,
			KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign}
		oddities := slices.Clone(odditiesOfCAs)
		if ca.inFile { // the check can name only these
			oddities = append(oddities, oddity{"constraints on UPNs", constrain(true, permitted, principalName)})
		}
		if i == 0 && len(ofRoot) > 0 {
			p.make(d, ca, template, ofRoot...)
		} else if d.chance(35) {
			p.make(d, ca, template, pick(d, constraintsOfCAs(d)...))
		} else if d.chance(25) {
			p.make(d, ca, template, pick(d, oddities...))
		} else {
			p.make(d, ca, template)
		}
		if p.cas = append(p.cas, ca); ca.inFile {
			p.caFile += p.expiredTwin(d, ca) + inPEM("CERTIFICATE", ca.Leaf.Raw)
		}
	}
	for range 16 {
		client := &member{issuer: pick(d, p.cas...), key: certificate{fmt.Sprint(a.serial), drawn}}
		template := &x509.Certificate{Subject: pkix.Name{CommonName: "svc", Organization: []string{"Corp"}}, KeyUsage: x509.KeyUsageDigitalSignature}
		var oddities []oddity
		if d.chance(50) {
			oddities = append(oddities, pick(d, namesOfClients...))
		}
		if d.chance(25) {
			oddities = append(oddities, pick(d, odditiesOfClients...))
		}
		p.make(d, client, template, oddities...)
		for ca := client.issuer; ca != nil; ca = ca.issuer {
			if !ca.inFile && d.chance(95) || d.chance(30) {
				client.Certificate.Certificate = append(client.Certificate.Certificate, ca.Leaf.Raw)
			}
		}
		p.clients, a.issued[client.key] = append(p.clients, client), client.Certificate
	}
	p.lists = p.drawLists(d, pick(d, noLists, listsInFile, listsInFile, listsInDir))
	return p
}

// make signs a member's certificate. Most name the place of their issuer's list.
func (p *pki) make(d dice, m *member, template *x509.Certificate, oddities ...oddity) {
	var issuer *tls.Certificate
	if m.issuer != nil {
		issuer = m.issuer.Certificate
		if d.chance(85) {
			template.CRLDistributionPoints = []string{listURL(m.issuer)}
		}
	}
	for _, o := range oddities {
		o.apply(template)
		m.oddities = append(m.oddities, o.name)
	}
	negative := template.SerialNumber != nil
	m.Certificate = p.sign(template, issuer)
	if m.Certificate.Certificate = [][]byte{m.Leaf.Raw}; negative {
		p.negateSerial(m)
	}
}

// expiredTwin sometimes returns the former certificate of a CA that was renewed.
func (p *pki) expiredTwin(d dice, ca *member) string {
	if !d.chance(10) {
		return ""
	}
	former, issuer := *ca.Leaf, ca
	if ca.issuer != nil {
		issuer = ca.issuer
	}
	former.NotAfter, former.SerialNumber = time.Now().Add(-time.Hour), big.NewInt(1)
	der, err := x509.CreateCertificate(rand.Reader, &former, issuer.Leaf, ca.Leaf.PublicKey, issuer.PrivateKey)
	must(p.t, err)
	ca.oddities = append(ca.oddities, "renewed")
	return inPEM("CERTIFICATE", der)
}

// markedSerial stands for a negative one, which package x509 does not write.
var markedSerial = big.NewInt(0x7e57ab1e)

func (p *pki) negateSerial(m *member) {
	var whole struct {
		Content, Algorithm asn1.RawValue
		Signature          asn1.BitString
	}
	_, err := asn1.Unmarshal([]byte(strings.Replace(string(m.Leaf.Raw), "\x7e\x57\xab\x1e", "\xfe\x57\xab\x1e", 1)), &whole)
	must(p.t, err)
	digest := sha256.Sum256(whole.Content.FullBytes)
	signature, err := m.issuer.PrivateKey.(crypto.Signer).Sign(rand.Reader, digest[:], crypto.SHA256)
	must(p.t, err)
	whole.Signature = asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}
	m.Certificate.Certificate[0] = encoded(whole)
	m.Leaf, err = x509.ParseCertificate(m.Certificate.Certificate[0])
	must(p.t, err)
}

// encoded returns the DER of a value that the test has made.
func encoded(value any) []byte {
	der, err := asn1.Marshal(value)
	if err != nil {
		panic(err)
	}
	return der
}

// tagged returns a constructed element with a tag of its context, and primitive one that has bytes.
func tagged(tag int, parts ...[]byte) []byte {
	return encoded(asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tag, IsCompound: true, Bytes: slices.Concat(parts...)})
}

func primitive(tag int, content string) []byte {
	return encoded(asn1.RawValue{Class: asn1.ClassContextSpecific, Tag: tag, Bytes: []byte(content)})
}

func sequence(parts ...[]byte) []byte {
	return encoded(asn1.RawValue{Tag: asn1.TagSequence, IsCompound: true, Bytes: slices.Concat(parts...)})
}

func extend(critical bool, value []byte, id ...int) func(*x509.Certificate) {
	return func(c *x509.Certificate) {
		c.ExtraExtensions = append(c.ExtraExtensions, pkix.Extension{Id: id, Critical: critical, Value: value})
	}
}

// The two lists of name constraints.
const (
	permitted = 0
	excluded  = 1
)

func constrain(critical bool, list int, name []byte) func(*x509.Certificate) {
	return extend(critical, sequence(tagged(list, sequence(name))), 2, 5, 29, 30)
}

func organization(name string) []byte {
	return tagged(4, encoded(pkix.Name{Organization: []string{name}}.ToRDNSequence()))
}

var principalName = tagged(0, encoded(asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 311, 20, 2, 3}), tagged(0, encoded(asn1.RawValue{Tag: asn1.TagUTF8String, Bytes: []byte("svc@corp.example")})))

func constraintsOfCAs(d dice) (all []oddity) {
	critical, list := d.chance(50), pick(d, permitted, permitted, excluded)
	add := func(what string, name []byte) {
		all = append(all, oddity{fmt.Sprintf("%s %s, critical %t", []string{"permits", "excludes"}[list], what, critical), constrain(critical, list, name)})
	}
	for _, name := range []string{"Corp", "Corp", " cORP ", "Partner", "Partner", "Cor"} {
		add(fmt.Sprintf("O=%q", name), organization(name))
	}
	for _, domain := range []string{"corp.example", ".corp.example", "orp.example"} {
		add("the host "+domain, primitive(2, domain))
	}
	mail, host := pick(d, "corp.example", ".example", "svc@corp.example", "SVC@corp.example"), pick(d, "corp.example", ".example", "example")
	add("the address "+mail, primitive(1, mail))
	add("URIs at "+host, primitive(6, host))
	add("10.8.0.0/16", primitive(7, "\x0a\x08\x00\x00\xff\xff\x00\x00"))
	return all
}

func usages(all ...x509.ExtKeyUsage) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.ExtKeyUsage = all }
}

func netscapeType(bits byte) func(*x509.Certificate) {
	return extend(false, encoded(asn1.BitString{Bytes: []byte{bits}, BitLength: 8}), 2, 16, 840, 1, 113730, 1, 1)
}

var odditiesOfAll = []oddity{
	{"expired", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Hour) }},
	{"for clients", usages(x509.ExtKeyUsageClientAuth)},
	{"for servers", usages(x509.ExtKeyUsageServerAuth)},
	{"for any use", usages(x509.ExtKeyUsageAny)},
	{"no key usage", func(c *x509.Certificate) { c.KeyUsage = 0 }},
	{"for Netscape's servers", netscapeType(0x40)},
	{"for Netscape's clients", netscapeType(0x80)},
	{"an unknown extension", extend(false, sequence(), 1, 3, 9999, 1)},
	{"an unknown critical extension", extend(true, sequence(), 1, 3, 9999, 1)},
	{"signed with SHA-1", func(c *x509.Certificate) { c.SignatureAlgorithm = x509.ECDSAWithSHA1 }},
	{"signed with SHA-384", func(c *x509.Certificate) { c.SignatureAlgorithm = x509.ECDSAWithSHA384 }},
}

var odditiesOfCAs = append([]oddity{
	{"may not sign lists", func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCertSign }},
	{"may not sign lists", func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCertSign }},
	{"may not sign certificates", func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCRLSign }},
	{"no CA below", func(c *x509.Certificate) { c.MaxPathLenZero = true }},
	{"one CA below", func(c *x509.Certificate) { c.MaxPathLen = 1 }},
	{"no CA", func(c *x509.Certificate) { c.IsCA, c.SubjectKeyId = false, []byte(rand.Text()) }},
	{"no basic constraints", func(c *x509.Certificate) { c.BasicConstraintsValid = false }},
	{"demands a policy", extend(true, sequence(primitive(0, "\x00")), 2, 5, 29, 36)},
}, odditiesOfAll...)

var odditiesOfClients = append([]oddity{
	{"only encrypts", func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageKeyEncipherment }},
	{"a negative serial number", func(c *x509.Certificate) { c.SerialNumber = markedSerial }},
}, odditiesOfAll...)

var namesOfClients = []oddity{
	{"of a partner", func(c *x509.Certificate) { c.Subject.Organization = []string{"Partner"} }},
	{"of a partner", func(c *x509.Certificate) { c.Subject.Organization = []string{"PARTNER"} }},
	{"named like a host", func(c *x509.Certificate) { c.Subject.CommonName = "svc.corp.example" }},
	{"named like another host", func(c *x509.Certificate) { c.Subject.CommonName = "svc.partner.example" }},
	{"with a host", func(c *x509.Certificate) { c.DNSNames = []string{"Corp.Example"} }},
	{"with two hosts", func(c *x509.Certificate) { c.DNSNames = []string{"svc.corp.example", "svc.partner.example"} }},
	{"with an address", func(c *x509.Certificate) { c.EmailAddresses = []string{"svc@CORP.example"} }},
	{"with an address in its subject", func(c *x509.Certificate) {
		c.Subject.ExtraNames = []pkix.AttributeTypeAndValue{{Type: []int{1, 2, 840, 113549, 1, 9, 1}, Value: asn1.RawValue{Tag: asn1.TagIA5String, Bytes: []byte("svc@partner.example")}}}
	}},
	{"with a URI", func(c *x509.Certificate) { c.URIs = []*url.URL{{Scheme: "spiffe", Host: "corp.example", Path: "/svc"}} }},
	{"with an IP address", func(c *x509.Certificate) { c.IPAddresses = []net.IP{{10, 8, 0, 2}} }},
	{"with an IPv6 address", func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.IPv6loopback} }},
	{"with a critical UPN", extend(true, sequence(principalName), 2, 5, 29, 17)},
	{"with a partner's name", extend(false, sequence(organization("Partner")), 2, 5, 29, 17)},
}
