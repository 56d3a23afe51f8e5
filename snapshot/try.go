package snapshot

import (
	"context"
	"io"

	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// TrySchema restores the schema of the database of source, a superuser's connection string, into
// the one of cfg on the same server, by the steps of Load. It copies no rows, and changes no
// roles. The caller drops that database in any case. An *ObjectError names what cannot be restored.
func TrySchema(ctx context.Context, source string, cfg LoadConfig) error {
	s := &Server{cfg: ServerConfig{BinDir: cfg.BinDir, Publication: "quorate", partPages: 1 << 30}}
	exported, err := Export(ctx, source)
	if err != nil {
		return err
	}
	defer exported.Release()
	img := &image{exported: exported, ctx: ctx, manifest: &snapshotpb.Manifest{Level: level}}
	defer img.disconnect()
	if err := s.survey(ctx, img); err != nil {
		return err
	}
	img.manifest.Globals = nil
	l := &loader{cfg: &cfg, m: img.manifest, tally: &tally{}, writePart: func(ctx context.Context, part uint32, w io.Writer) error {
		_, err := s.writePart(ctx, img, part, w)
		return err
	}}
	if err := cfg.Create(ctx, Manifest{Database: databaseOf(l.m)}); err != nil {
		return err
	}
	conn, err := l.connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	return l.schema(ctx, conn, &judgement{conn: conn})
}
