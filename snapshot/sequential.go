package snapshot

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// ReadAll reads the image of one database without a server. It passes the manifest to send, and then the chunks of
// one part after the other. The image is valid only if ReadAll returns nil. The caller releases the snapshot.
func ReadAll(ctx context.Context, exported *Exported, send func(proto.Message) error) error {
	s := &Server{cfg: ServerConfig{Publication: "quorate", partPages: 1 << 30}}
	img := &image{exported: exported, ctx: ctx, manifest: &snapshotpb.Manifest{Protocol: protocol, Level: level}}
	defer img.disconnect()
	if err := s.survey(ctx, img); err != nil {
		return pgsession.RedactError(err)
	}
	if err := send(img.manifest); err != nil {
		return err
	}
	for part := range uint32(len(img.queries) + 1) {
		var refused error // pg_dump and COPY would report it as a failure of their own
		w := &chunkWriter{part: part, send: func(c *snapshotpb.Chunk) error {
			refused = send(c)
			return refused
		}}
		rows, err := s.writePart(ctx, img, part, w)
		if refused != nil {
			return refused
		}
		if err != nil {
			return pgsession.RedactError(err)
		}
		if err := w.close(rows); err != nil {
			return err
		}
	}
	err := img.checkTypes(ctx)
	if err == nil && exported.Verify != nil {
		err = exported.Verify(ctx)
	}
	if err != nil {
		return fmt.Errorf("the image is void: %w", err)
	}
	return nil
}
