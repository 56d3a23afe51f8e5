package entry

import (
	"encoding/binary"
	"fmt"
	"strconv"
)

// Database identifies a replicated database of the server, whatever it is called. The first database has 0. A further
// one gets a random number when it is created.
type Database uint64

// FirstDatabase is the one that postgres.dsn names.
const FirstDatabase Database = 0

// DatabasePrefix is the prefix of the messages that create, rename and drop further databases; see
// catalog.DatabaseChange. They are in transactions of the first database. DatabaseCommand names them.
const (
	DatabaseCommand = "database"
	DatabasePrefix  = CommandPrefix + DatabaseCommand
)

const (
	// ofFurther is set in the version of a payload that ends with the number of its database.
	ofFurther     = 0x10
	databaseBytes = 8
)

func (d Database) String() string { return fmt.Sprintf("%016x", uint64(d)) }

// MarshalText implements encoding.TextMarshaler, because JSON's numbers are too short.
func (d Database) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Database) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(string(text), 16, 64)
	if err != nil {
		return fmt.Errorf("%q is not the number of a database", text)
	}
	*d = Database(n)
	return nil
}

// DatabaseOf returns the database of an encoded payload without decoding it.
func DatabaseOf(payload []byte) Database {
	if len(payload) < headerBytes+databaseBytes || payload[0]&ofFurther == 0 {
		return 0
	}
	return Database(binary.BigEndian.Uint64(payload[len(payload)-databaseBytes:]))
}

// cutDatabase returns a payload without the number of its database, and the bytes of that number.
func cutDatabase(b []byte) (rest, number []byte, err error) {
	if b[0]&ofFurther == 0 {
		return b, nil, nil
	}
	if DatabaseOf(b) == 0 {
		return nil, nil, corrupt("a payload of a further database has no number")
	}
	return b[:len(b)-databaseBytes], b[len(b)-databaseBytes:], nil
}
