package inforce

import (
	"errors"
	"reflect"
	"slices"
	"time"

	"quorate/replication/loadedfiles"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/admission/serverfiles"
	"quorate/sidecar/postgres/clientcert"
	"quorate/sidecar/postgres/hba"
)

// othersMax bounds the further versions of one part. Beyond that, an empty version stands for them all.
const othersMax = 8

// The names of the parts, as HEALTH shows them and as the copy stores them.
const (
	nameHBA   = "pg_hba.conf"
	nameIdent = "pg_ident.conf"
	nameCA    = "ssl_ca_file or ssl_crl_file"
)

// ruleCopy is what the sidecar knows of the rules that the server has loaded.
type ruleCopy struct {
	lines     versions[[]hba.Line] // without lines if none could be taken yet
	mappings  versions[[]hba.Mapping]
	authority versions[clientcert.Authority]
}

// versions are those of one part that the server may have.
type versions[T any] struct {
	known   T    // the last one that it had for certain
	inDoubt bool // it may have another one, even one that was never seen
	others  []T
}

// verdict says what the last reload has done with a part as it was read.
type verdict int

const (
	kept    verdict = iota // nothing: there was no new reload, or the server has refused the part
	taken                  // the server has it
	unknown                // the part has changed since, which hides what the server has read
)

// next returns the versions after a verdict. seen are those that the reload may have found.
func (v versions[T]) next(is verdict, now T, seen ...T) versions[T] {
	switch is {
	case taken:
		return versions[T]{known: now}
	case unknown:
		for _, other := range seen {
			if v.has(other) {
				continue
			}
			if v.inDoubt = true; len(v.others) >= othersMax {
				v.others, other = nil, *new(T)
			}
			v.others = append(slices.Clip(v.others), other)
		}
	}
	return v
}

func (v versions[T]) has(version T) bool {
	return same(v.known, version) || slices.ContainsFunc(v.others, func(other T) bool { return same(other, version) })
}

func (v versions[T]) is(version T) bool { return !v.inDoubt && same(v.known, version) }

// same takes an empty list for no list.
func same[T any](a, b T) bool {
	if one, two := reflect.ValueOf(a), reflect.ValueOf(b); one.Kind() == reflect.Slice && one.Len()+two.Len() == 0 {
		return true
	}
	return reflect.DeepEqual(a, b)
}

// is reports whether the copy stays right whenever the server has reloaded.
func (c ruleCopy) is(r *serverfiles.Reading) bool {
	return len(r.Lines) > 0 && c.lines.is(r.Lines) && c.mappings.is(r.Mappings) && c.authority.is(r.Authority)
}

func (c ruleCopy) doubts() (names []string) {
	for i, inDoubt := range []bool{c.lines.inDoubt, c.mappings.inDoubt, c.authority.inDoubt} {
		if inDoubt {
			names = append(names, []string{nameHBA, nameIdent, nameCA}[i])
		}
	}
	return names
}

// rules takes all that is not in the copy from the server's settings.
func (c ruleCopy) rules(settings serverfiles.Content) *admission.Rules {
	settings.Lines, settings.Mappings, settings.Authority = c.lines.known, c.mappings.known, c.authority.known
	return admission.NewRules(settings, admission.Others{Lines: c.lines.others, Mappings: c.mappings.others, Authorities: c.authority.others})
}

// look is a reading of the files, with what is known of the reloads.
type look struct {
	*serverfiles.Reading
	earlier  *serverfiles.Reading // nil: this is the first one
	record   loadedfiles.Record
	loadedAt time.Time
	reloaded bool // since the earlier reading
}

var errNotLoaded = errors.New("the file was edited after the last reload")

// verdictOn judges a part by its times and errors.
func (l *look) verdictOn(p serverfiles.Part) verdict {
	switch {
	case !l.reloaded:
		return kept
	case !l.record.Has(l.loadedAt, p.Files...):
		return unknown
	case p.Fault != nil:
		return kept
	}
	return taken
}

// advance returns the copy after a look. ofCA is the verdict on the authority, for which the times are not enough.
func (l *look) advance(c ruleCopy, ofCA verdict) ruleCopy {
	return ruleCopy{
		lines: advance(l, c.lines, l.verdictOn(l.HBA), func(r *serverfiles.Reading) ([]hba.Line, error) {
			return slices.DeleteFunc(slices.Clone(r.Lines), func(line hba.Line) bool { return line.Type == "" }), r.HBA.Fault
		}),
		mappings:  advance(l, c.mappings, l.verdictOn(l.Ident), func(r *serverfiles.Reading) ([]hba.Mapping, error) { return r.Mappings, r.Ident.Fault }),
		authority: advance(l, c.authority, ofCA, func(r *serverfiles.Reading) (clientcert.Authority, error) { return r.Authority, r.CA.Fault }),
	}
}

// advance does that for one part. In doubt, the reload may have found what the files say now, or what they said at the
// earlier reading. Files with an error count with the rest of their content, which may be older than the error.
func advance[T any](l *look, v versions[T], is verdict, of func(*serverfiles.Reading) (T, error)) versions[T] {
	now, fault := of(l.Reading)
	var seen []T
	if l.earlier != nil {
		if then, fault := of(l.earlier); fault == nil {
			seen = append(seen, then)
		}
	}
	if fault == nil || !same(now, *new(T)) {
		seen = append(seen, now)
	}
	v = v.next(is, now, seen...)
	v.inDoubt = v.inDoubt || is == unknown && fault != nil
	return v
}
