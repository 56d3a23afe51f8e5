package replay

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"quorate/replication/entry"
)

// load writes rows in the text format of COPY to the table of a plan, and returns their number.
// COPY cannot run with the rights of the table's owner, so a table that needs these gets INSERTs.
func (a *applier) load(p *plan, rows io.Reader) (int64, error) {
	if p.target.owner == 0 {
		if err := a.pl.makeOrdinary(p); err != nil {
			return 0, err
		}
		tag, err := a.pl.copyFrom(p.target, rows, p.copyIn)
		return tag.RowsAffected(), err
	}
	var count int64
	for lines := bufio.NewReader(rows); ; count++ {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) && len(line) == 0 {
			break
		}
		if err != nil {
			return count, err
		}
		fields := bytes.Split(line[:len(line)-1], []byte{'\t'})
		if len(fields) != len(p.cols) {
			return count, fmt.Errorf("a row has %d values for %d columns", len(fields), len(p.cols))
		}
		row := entry.Change{Op: entry.Insert, New: make([]entry.Value, len(p.rel.Columns))}
		for i, field := range fields {
			row.New[p.cols[i].source] = copiedValue(field)
		}
		if err := a.insert(p, &row); err != nil {
			return count, err
		}
	}
	if err := a.sendRun(p.target); err != nil {
		return count, err
	}
	return count, a.pl.drain()
}

// copiedValue decodes a field that COPY TO has written. That command uses no octal or hexadecimal escapes.
func copiedValue(field []byte) entry.Value {
	if string(field) == `\N` {
		return entry.Value{Kind: entry.Null}
	}
	data := make([]byte, 0, len(field))
	for i := 0; i < len(field); i++ {
		c := field[i]
		if c == '\\' && i+1 < len(field) {
			i++
			c = field[i]
			if at := strings.IndexByte("bfnrtv", c); at >= 0 {
				c = "\b\f\n\r\t\v"[at]
			}
		}
		data = append(data, c)
	}
	return entry.Value{Kind: entry.Text, Data: data}
}
