package snapshot

import (
	"google.golang.org/grpc"

	"quorate/snapshot/snapshotpb"
)

// ForBackups returns the server for a receiver that reads the source's log only before it fetches the first
// part of an image. A backup is restored with the archived log.
func (s *Server) ForBackups() snapshotpb.SnapshotServer { return forBackups{s} }

type forBackups struct{ *Server }

func (b forBackups) Open(req *snapshotpb.OpenRequest, stream grpc.ServerStreamingServer[snapshotpb.Manifest]) error {
	return b.serveImage(stream.Context(), req, stream)
}

func (b forBackups) Fetch(req *snapshotpb.FetchRequest, stream grpc.ServerStreamingServer[snapshotpb.Chunk]) error {
	img, done, err := b.use(req.Image)
	if err != nil {
		return err
	}
	if free := img.exported.FreeLog; free != nil {
		free()
	}
	done()
	return b.Server.Fetch(req, stream)
}
