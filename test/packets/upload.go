package packets

import (
	"fmt"
	"math/rand/v2"
)

// Upload returns a statement that fills the column body of the table files with bytes that do not compress, as
// those of photographs do not. A kilobyte has 1024 bytes.
func Upload(rows, kilobytes int) string {
	return fmt.Sprintf(`INSERT INTO files (body) SELECT (SELECT string_agg(sha512(int8send(i + r * 10000000::bigint + %d)), NULL)
		FROM generate_series(1, %d) i) FROM generate_series(1, %d) r`, rand.Int64N(1<<62), kilobytes*16, rows)
}
