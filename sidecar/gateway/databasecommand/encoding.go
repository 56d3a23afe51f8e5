package databasecommand

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/ianaindex"

	"quorate/sidecar/postgres/pgwire"
)

// A client in LATIN1 writes DROP DATABASE größe with other bytes than the sidecar has for that name. So commands are read in
// the session's client_encoding, and refusals are written in it.

// ianaNames has PostgreSQL's encodings whose names IANA lacks, or has for another one.
var ianaNames = map[string]string{
	"SJIS": "Shift_JIS", "UHC": "EUC-KR", "EUC_CN": "GBK", "KOI8R": "KOI8-R", "KOI8U": "KOI8-U", "WIN866": "IBM866",
	"LATIN7": "ISO-8859-13", "LATIN9": "ISO-8859-15",
}

// clientEncoding is that of a session. nil converts nothing: the client uses UTF8 or SQL_ASCII, or a rare encoding that Go lacks.
type clientEncoding struct{ encoding.Encoding }

func encodingNamed(name string) *clientEncoding {
	if name == "UTF8" {
		return nil
	}
	known, _ := ianaindex.IANA.Encoding(cmp.Or(ianaNames[name], strings.NewReplacer("WIN", "windows-", "_", "-").Replace(name)))
	if known == nil {
		return nil
	}
	return &clientEncoding{known}
}

// noteEncoding takes a message of the server, which reports each change of the encoding.
func (h *handler) noteEncoding(kind byte, body []byte) {
	if kind != pgwire.ParameterStatus {
		return
	}
	if name, is := bytes.CutPrefix(body, []byte("client_encoding\x00")); is {
		h.encoding.Store(encodingNamed(string(bytes.TrimRight(name, "\x00"))))
	}
}

// read returns a client's text in UTF-8.
func (e *clientEncoding) read(text []byte) []byte {
	if e == nil || !slices.ContainsFunc(text, func(b byte) bool { return b >= utf8.RuneSelf }) {
		return text
	}
	converted, err := e.NewDecoder().Bytes(text)
	if err != nil {
		return text // The server will refuse it.
	}
	return converted
}

// write returns an ErrorResponse in the client's encoding.
func (e *clientEncoding) write(response []byte) []byte {
	if e == nil {
		return response
	}
	body, err := encoding.ReplaceUnsupported(e.NewEncoder()).Bytes(response[pgwire.HeaderBytes:])
	if err != nil {
		return response
	}
	return pgwire.Frame(response[0], body)
}
