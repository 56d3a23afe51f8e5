package clientcert

import (
	"bytes"
	"crypto/sha1"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf16"
)

// The attributes of a name that the code looks at.
const (
	oidCommonName = "2.5.4.3"
	oidEmail      = "1.2.840.113549.1.9.1"
)

// The types of string that encoding/asn1 does not name.
const (
	tagVisibleString   = 26
	tagUniversalString = 28
)

// name is a distinguished name.
type name struct {
	der        []byte
	attributes []attribute
	// canonical is the form in which OpenSSL compares and hashes names. It has the relative names one after the other,
	// with their texts in UTF-8, in lower case, and without needless spaces.
	canonical []byte
}

type attribute struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// attributeSET is a relative name. Package asn1 takes it for a set because of its name.
type attributeSET []attribute

func parseName(der []byte) (name, error) {
	n := name{der: der}
	var relatives []attributeSET
	if err := unmarshal(der, &relatives); err != nil {
		return n, err
	}
	for _, relative := range relatives {
		n.attributes = append(n.attributes, relative...)
		for i, a := range relative {
			if text, isText := a.text(); isText {
				words := strings.FieldsFunc(folded(text), func(r rune) bool { return strings.ContainsRune(" \t\n\v\f\r", r) })
				relative[i].Value = asn1.RawValue{Tag: asn1.TagUTF8String, Bytes: []byte(strings.Join(words, " "))}
			}
		}
		encoded, err := asn1.Marshal(relative)
		if err != nil {
			return n, err
		}
		n.canonical = append(n.canonical, encoded...)
	}
	return n, nil
}

// folded puts only the letters of ASCII in lower case, as OpenSSL does.
func folded(text string) string {
	b := []byte(text)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] += 'a' - 'A'
		}
	}
	return string(b)
}

// text returns the value in UTF-8, unless it is no string.
func (a attribute) text() (_ string, isText bool) {
	width := 1
	switch a.Value.Tag {
	case asn1.TagUTF8String:
		return string(a.Value.Bytes), true
	case asn1.TagBMPString:
		width = 2
	case tagUniversalString:
		width = 4
	case asn1.TagPrintableString, asn1.TagT61String, asn1.TagIA5String, tagVisibleString:
	default:
		return "", false
	}
	var text []rune
	for character := range slices.Chunk(a.Value.Bytes, width) {
		var r rune
		for _, b := range character {
			r = r<<8 | rune(b)
		}
		if utf16.IsSurrogate(r) {
			return "", false
		}
		text = append(text, r)
	}
	return string(text), true
}

func (n name) equals(other name) bool { return bytes.Equal(n.canonical, other.canonical) }

// hash returns how the name's files in a directory of OpenSSL begin.
func (n name) hash() string {
	digest := sha1.Sum(n.canonical)
	return fmt.Sprintf("%08x", binary.LittleEndian.Uint32(digest[:]))
}

func (n name) all(oid string) []attribute {
	return slices.DeleteFunc(slices.Clone(n.attributes), func(a attribute) bool { return a.Type.String() != oid })
}

// commonName returns the bytes of the first one, as PostgreSQL does.
func (n name) commonName() (string, error) {
	all := n.all(oidCommonName)
	switch {
	case len(all) == 0:
		return "", nil
	case bytes.IndexByte(all[0].Value.Bytes, 0) >= 0:
		return "", errors.New("its common name contains a zero byte")
	}
	return string(all[0].Value.Bytes), nil
}

// String returns the name as RFC 2253 writes it.
func (n name) String() string {
	var relatives pkix.RDNSequence
	if unmarshal(n.der, &relatives) != nil {
		return "an unreadable name"
	}
	return relatives.String()
}

// generalName is a name of any kind. Its tag says which.
type generalName = asn1.RawValue

// The kinds of general names.
const (
	otherName     = 0
	emailAddress  = 1
	hostName      = 2
	directoryName = 4
	uri           = 6
	ipAddress     = 7
)

// isName reports whether a general name is a given distinguished name.
func isName(general generalName, n name) bool {
	if general.Tag != directoryName {
		return false
	}
	own, err := parseName(general.Bytes)
	return err == nil && own.equals(n)
}

func sameName(a, b generalName) bool {
	if a.Tag == directoryName {
		own, err := parseName(a.Bytes)
		return err == nil && isName(b, own)
	}
	return bytes.Equal(a.FullBytes, b.FullBytes)
}
