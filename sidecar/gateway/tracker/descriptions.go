package tracker

import "bytes"

// descriptionsMax bounds the statements whose columns are remembered. The tracker does not see DEALLOCATE.
const descriptionsMax = 4096

// descriptions are the columns that the client expects of its named statements. PostgreSQL refuses to run a statement
// whose columns have changed, because drivers decode values by the description that they got first.
type descriptions struct {
	columns map[uint64]uint64 // digests, by those of the names
	forgot  bool              // there were too many, so a missing statement may have been described

	portal, bound uint64 // of the last Bind: its portal and its statement
}

// digest is FNV-1a, continued from h.
func digest(h uint64, b []byte) uint64 {
	for _, c := range b {
		h = (h ^ uint64(c)) * 1099511628211
	}
	return h
}

const emptyDigest = 14695981039346656037

// nameDigest returns that of the name with which b begins; 0 for the empty one.
func nameDigest(b []byte) uint64 {
	name, _, _ := bytes.Cut(b, []byte{0})
	if len(name) == 0 {
		return 0
	}
	return digest(emptyDigest, name[:min(len(name), statementNameMax)])
}

// about takes a message of the client, and returns the named statement that it creates, describes or closes.
func (r *descriptions) about(kind byte, body []byte) uint64 {
	switch {
	case kind == parse:
		return nameDigest(body)
	case kind == bind:
		_, statement, _ := bytes.Cut(body, []byte{0})
		r.portal, r.bound = nameDigest(body), nameDigest(statement)
	case len(body) == 0 || kind != describe && kind != closeObject:
	case body[0] == 'S':
		return nameDigest(body[1:])
	case kind == describe && nameDigest(body[1:]) == r.portal:
		return r.bound
	case kind == describe:
		r.forgot = true // the portal of an earlier Bind
	}
	return 0
}

// finished takes the message with which the server has finished a request.
func (r *descriptions) finished(done request, kind byte, body []byte, whole bool) {
	switch {
	case done.statement == 0 || kind == errorResponse:
	case done.kind != describe:
		delete(r.columns, done.statement)
	default:
		if r.columns == nil || len(r.columns) >= descriptionsMax {
			r.columns, r.forgot = map[uint64]uint64{}, r.forgot || r.columns != nil
		}
		r.columns[done.statement] = columnsDigest(body, whole)
	}
}

// columnsDigest covers the names and types in a RowDescription or NoData; 0: they are not known.
func columnsDigest(body []byte, whole bool) uint64 {
	const typeAt, modifierEnd, fieldBytes = 6, 16, 18
	if !whole {
		return 0
	}
	h := uint64(emptyDigest)
	for b := body[min(2, len(body)):]; len(b) > 0; {
		name, rest, _ := bytes.Cut(b, []byte{0})
		if len(rest) < fieldBytes {
			return 0
		}
		h, b = digest(digest(h, name), rest[typeAt:modifierEnd]), rest[fieldBytes:]
	}
	return h
}
