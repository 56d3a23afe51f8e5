package inforce

import (
	"encoding/json"
	"net/netip"
	"slices"
	"time"

	"quorate/sidecar/postgres/admission/serverfiles"
	"quorate/sidecar/postgres/clientcert"
	"quorate/sidecar/postgres/hba"
)

// stored is the format of admission.File. Every release must read what an earlier one wrote, so a field may be added, and none
// may be renamed or given another meaning. testdata has examples.
type stored struct {
	Lines     []storedLine    `json:"Lines"`
	Mappings  []storedMapping `json:"Mappings"`
	Patterns  bool            `json:"Patterns"`
	Authority storedAuthority `json:"Authority"`
	SocketDir string          `json:"SocketDir"`
	TLS       bool            `json:"TLS"`
	Compared  time.Time       `json:"Compared"` // the copy accounts for all earlier reloads
	Doubts    []string        `json:"Doubts"`   // the names of the parts of which the server may have another version

	OtherLines       [][]storedLine    `json:"OtherLines,omitempty"`
	OtherMappings    [][]storedMapping `json:"OtherMappings,omitempty"`
	OtherAuthorities []storedAuthority `json:"OtherAuthorities,omitempty"`
}

// storedLine, storedMapping and storedAuthority are converted from the types that the code uses. So the compiler
// notices when one of those changes.
type storedLine struct {
	Place      string     `json:"Place"`
	Type       string     `json:"Type"`
	Databases  []string   `json:"Databases"`
	Roles      []string   `json:"Roles"`
	Network    netip.Addr `json:"Network"`
	Mask       netip.Addr `json:"Mask"`
	Host       string     `json:"Host"`
	Method     hba.Method `json:"Method"`
	Map        string     `json:"Map"`
	ClientCert string     `json:"ClientCert"`
	Options    string     `json:"Options"`
	Written    []string   `json:"Written"`
	Quoted     []string   `json:"Quoted"`
	ByDN       bool       `json:"ByDN"`
}

type storedMapping struct {
	Place  string   `json:"Place"`
	Map    string   `json:"Map"`
	System string   `json:"System"`
	Role   string   `json:"Role"`
	Quoted []string `json:"Quoted"`
}

type storedAuthority struct {
	Certificates  []byte `json:"Certificates"`
	Revocations   []byte `json:"Revocations"`
	RevocationDir string `json:"RevocationDir"`
}

func each[From, To any](all []From, convert func(From) To) (converted []To) {
	for _, one := range all {
		converted = append(converted, convert(one))
	}
	return converted
}

func encode(c ruleCopy, settings serverfiles.Content, compared time.Time) ([]byte, error) {
	lines := func(all []hba.Line) []storedLine {
		return each(all, func(l hba.Line) storedLine { return storedLine(l) })
	}
	mappings := func(all []hba.Mapping) []storedMapping {
		return each(all, func(m hba.Mapping) storedMapping { return storedMapping(m) })
	}
	authority := func(a clientcert.Authority) storedAuthority { return storedAuthority(a) }
	return json.Marshal(stored{Lines: lines(c.lines.known), Mappings: mappings(c.mappings.known), Authority: authority(c.authority.known),
		Patterns: settings.Patterns, SocketDir: settings.SocketDir, TLS: settings.TLS, Compared: compared, Doubts: c.doubts(),
		OtherLines: each(c.lines.others, lines), OtherMappings: each(c.mappings.others, mappings), OtherAuthorities: each(c.authority.others, authority)})
}

func decode(text []byte) (c ruleCopy, settings serverfiles.Content, compared time.Time, err error) {
	var s stored
	if err := json.Unmarshal(text, &s); err != nil {
		return c, settings, compared, err
	}
	lines := func(all []storedLine) []hba.Line {
		return each(all, func(l storedLine) hba.Line { return hba.Line(l) })
	}
	mappings := func(all []storedMapping) []hba.Mapping {
		return each(all, func(m storedMapping) hba.Mapping { return hba.Mapping(m) })
	}
	authority := func(a storedAuthority) clientcert.Authority { return clientcert.Authority(a) }
	c.lines = versions[[]hba.Line]{lines(s.Lines), slices.Contains(s.Doubts, nameHBA), each(s.OtherLines, lines)}
	c.mappings = versions[[]hba.Mapping]{mappings(s.Mappings), slices.Contains(s.Doubts, nameIdent), each(s.OtherMappings, mappings)}
	c.authority = versions[clientcert.Authority]{authority(s.Authority), slices.Contains(s.Doubts, nameCA), each(s.OtherAuthorities, authority)}
	settings.Patterns, settings.SocketDir, settings.TLS = s.Patterns, s.SocketDir, s.TLS
	return c, settings, s.Compared, nil
}
