package sparememory

import (
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
)

// gRPC's own pool has no size between 32 KiB and 1 MiB. Each session whose client is in another region may have messages
// of that range waiting, so a few hundred would take all memory. gRPC allows another pool only while the program is initialized.
func init() {
	pool, err := mem.NewBinaryTieredBufferPool(8, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20) // powers of two
	if err != nil {
		panic(err) // only an invalid size fails
	}
	experimental.SetDefaultBufferPool(pool)
}
