package packed

import (
	"context"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"quorate/snapshot"
)

// Write writes the image of a database, in pieces of up to a chunk's size. The snapshot needs ConnString, SnapshotName
// and BinDir: see snapshot.Export. The caller releases it. An error of w is wrapped, so w can limit the size.
func Write(ctx context.Context, w io.Writer, exported *snapshot.Exported) error {
	out := &recordWriter{w: w}
	err := out.header()
	if err == nil {
		bytesMax := manifestBytesMax
		err = snapshot.ReadAll(ctx, exported, func(m proto.Message) error {
			body, err := proto.Marshal(m)
			if err != nil {
				return err
			}
			if len(body) > bytesMax {
				return fmt.Errorf("a record has %d bytes, and the limit is %d", len(body), bytesMax)
			}
			bytesMax = chunkBytesMax
			return out.record(body)
		})
	}
	if err == nil {
		err = out.record(nil)
	}
	if err != nil {
		return fmt.Errorf("pack an image: %w", err)
	}
	return nil
}
