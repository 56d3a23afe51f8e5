package graph

import (
	"cmp"
	"encoding/hex"
	"strings"

	"quorate/sidecar/postgres/pgwire"
)

// Reader keeps the graph of one database up to date. The zero value has read nothing yet. It is not safe for concurrent use.
type Reader struct {
	graph    *Graph
	versions map[string]string // by the numbers of the parts
}

// Read returns the graph of the database as it is now. If that has not changed, it is the same *Graph as the last time.
// ask runs a statement, and returns its rows.
func (r *Reader) Read(ask func(string) ([][]string, error)) (*Graph, error) {
	if r.graph == nil {
		r.graph, r.versions = &Graph{}, map[string]string{}
	}
	var numbers, versions []string
	for number, version := range r.versions {
		numbers, versions = append(numbers, number), append(versions, version)
	}
	rows, now, err := read(ask, askChanged(strings.Join(numbers, ","), strings.Join(versions, ",")))
	if err != nil {
		return nil, err
	}
	for number, version := range now {
		if r.versions[number] = version; version == "" {
			delete(r.versions, number)
		}
	}
	r.graph = r.graph.with(rows)
	return r.graph, nil
}

// ReadDeep reads all that may change a session, and returns the value of DeepVersion too. Unlike a Reader it has the server print
// stored expressions and bodies of standard SQL, which locks their tables. It leaves out what only a statement's reach depends on.
func ReadDeep(ask func(string) ([][]string, error)) (_ *Graph, version string, _ error) {
	rows, versions, err := read(ask, askDeep)
	if err != nil {
		return nil, "", err
	}
	return new(Graph).with(rows), versions["0"], nil
}

// read returns the rows and the version of each part that a question lists.
func read(ask func(string) ([][]string, error), question string) (rows map[string][]row, versions map[string]string, _ error) {
	answer, err := ask(question)
	if err != nil {
		return nil, nil, err
	}
	rows, versions = map[string][]row{}, map[string]string{}
	for _, fields := range answer {
		if len(fields) != 1+rowFields {
			return nil, nil, pgwire.ErrMalformed
		}
		name, nameErr := hex.DecodeString(fields[3])
		text, textErr := hex.DecodeString(fields[4])
		if err := cmp.Or(nameErr, textErr); err != nil {
			return nil, nil, err
		}
		number, r := fields[0], row{fields[1], fields[2], string(name), string(text), fields[5]}
		if r.kind == "version" {
			versions[number] = r.detail
			rows[number] = append([]row(nil), rows[number]...) // a part that has lost all its rows is listed too
		} else {
			rows[number] = append(rows[number], r)
		}
	}
	return rows, versions, nil
}
