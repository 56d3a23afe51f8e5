package entry

import "encoding/binary"

// OriginTable is the one table of LocalSchema whose rows are in the log, from log level 14 on. It has the positions of
// the applications' replication origins. They belong to the database, but are no change for subscribers or the feed.
const OriginTable = "origin"

// OriginPrefix is that of the signed message which stands for a change of OriginTable in the WAL. No entry has it.
const OriginPrefix = CommandPrefix + "origin"

// withOrigin is set in the version of a commit whose session had a replication origin.
const withOrigin = 0x20

// versionFlags are the bits of a payload's first byte that are no part of its version.
const versionFlags = ofFurther | withOrigin

// IsOrigins reports whether the relation is OriginTable.
func (r *Relation) IsOrigins() bool { return r.Schema == LocalSchema && r.Name == OriginTable }

// OriginRelationID stands for OriginTable in bodies. No table that can be published has this OID.
const OriginRelationID = 1

// OriginRelation is the Relation message of OriginTable: a key of type text, and a column of type pg_lsn.
const OriginRelation = "R\x00\x00\x00\x01" + LocalSchema + "\x00" + OriginTable + "\x00" + "d\x00\x02" +
	"\x01name\x00" + "\x00\x00\x00\x19\xff\xff\xff\xff" +
	"\x00remote_lsn\x00" + "\x00\x00\x0c\x94\xff\xff\xff\xff"

// OriginChange returns the message that pgoutput would send for a change of OriginTable. op is the type of that message.
func OriginChange(op, name, position string) ([]byte, error) {
	text := func(m []byte, value string) []byte {
		return append(binary.BigEndian.AppendUint32(append(m, 't'), uint32(len(value))), value...)
	}
	m := binary.BigEndian.AppendUint32([]byte(op), OriginRelationID)
	switch op {
	case "I", "U":
		return text(text(append(m, 'N', 0, 2), name), position), nil
	case "D":
		return append(text(append(m, 'K', 0, 2), name), 'n'), nil
	}
	return nil, corrupt("change of kind %q of a replication origin", op)
}
