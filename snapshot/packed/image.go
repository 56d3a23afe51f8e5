package packed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"quorate/snapshot/snapshotpb"
)

// Image is a packed image in a file. It is a grpc.ClientConnInterface, for snapshot.LoadConfig.Client.
type Image struct {
	closer   io.Closer
	file     *io.SectionReader
	manifest *snapshotpb.Manifest
	parts    []position
}

// Open checks the whole file. The error for a damaged one is a snapshot.ErrCorrupt.
func Open(path string) (*Image, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open a packed image: %w", err)
	}
	img := &Image{closer: f}
	info, err := f.Stat()
	if err == nil {
		err = img.index(io.NewSectionReader(f, 0, info.Size()))
	}
	if err != nil {
		return nil, fmt.Errorf("open packed image %s: %w", path, errors.Join(err, f.Close()))
	}
	return img, nil
}

// Close closes the file.
func (img *Image) Close() error { return img.closer.Close() }

// index reads the manifest, and finds where each part begins.
func (img *Image) index(file *io.SectionReader) error {
	img.file, img.manifest = file, &snapshotpb.Manifest{}
	r := &recordReader{file: file}
	if err := r.header(); err != nil {
		return err
	}
	if err := r.message(img.manifest, manifestBytesMax); err != nil {
		return err
	}
	for range len(img.manifest.Parts) + 1 {
		img.parts = append(img.parts, r.position)
		for chunk := (&snapshotpb.Chunk{}); !chunk.Last; {
			if err := r.message(chunk, chunkBytesMax); err != nil {
				return err
			}
		}
	}
	if _, err := r.record(0); err != nil {
		return err
	}
	if r.offset != file.Size() {
		return corrupt("%d bytes follow the image", file.Size()-r.offset)
	}
	return nil
}

func (r *recordReader) message(into proto.Message, bytesMax int64) error {
	body, err := r.record(bytesMax)
	if err != nil {
		return err
	}
	if len(body) == 0 || proto.Unmarshal(body, into) != nil {
		return corrupt("the record before byte %d is no %s", r.offset, into.ProtoReflect().Descriptor().Name())
	}
	return nil
}

// Invoke answers Complete. The source had confirmed the image before its last record was written.
func (img *Image) Invoke(_ context.Context, method string, _, _ any, _ ...grpc.CallOption) error {
	if method != snapshotpb.Snapshot_Complete_FullMethodName {
		return fmt.Errorf("a packed image cannot answer %s", method)
	}
	return nil
}

// NewStream answers Open and Fetch.
func (img *Image) NewStream(ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	if method != snapshotpb.Snapshot_Open_FullMethodName && method != snapshotpb.Snapshot_Fetch_FullMethodName {
		return nil, fmt.Errorf("a packed image cannot answer %s", method)
	}
	return &call{image: img, ctx: ctx}, nil
}

// call has one request and a stream of answers.
type call struct {
	grpc.ClientStream
	image   *Image
	ctx     context.Context
	receive func(any) error
}

func (c *call) Context() context.Context { return c.ctx }
func (c *call) CloseSend() error         { return nil }
func (c *call) RecvMsg(m any) error      { return c.receive(m) }

func (c *call) SendMsg(request any) error {
	switch r := request.(type) {
	case *snapshotpb.OpenRequest:
		return c.open(r)
	case *snapshotpb.FetchRequest:
		return c.fetch(r)
	}
	return fmt.Errorf("a packed image cannot answer a %T", request)
}

func (c *call) open(r *snapshotpb.OpenRequest) error {
	if level := c.image.manifest.Level; level > r.Level {
		return fmt.Errorf("the image has level %d, and this version of Quorate loads level %d: upgrade it", level, r.Level)
	}
	sent := false
	c.receive = func(into any) error {
		if sent { // like a source, keep the image until the caller is done
			<-c.ctx.Done()
			return c.ctx.Err()
		}
		sent = true
		m := into.(*snapshotpb.Manifest)
		proto.Merge(m, c.image.manifest)
		m.ClusterId = r.ClusterId
		return nil
	}
	return nil
}

func (c *call) fetch(r *snapshotpb.FetchRequest) error {
	if int(r.Part) >= len(c.image.parts) {
		return fmt.Errorf("the image has no part %d", r.Part)
	}
	records := &recordReader{file: c.image.file, position: c.image.parts[r.Part]}
	ended := false
	c.receive = func(into any) error {
		if ended {
			return io.EOF
		}
		if err := c.ctx.Err(); err != nil {
			return err
		}
		chunk := into.(*snapshotpb.Chunk)
		err := records.message(chunk, chunkBytesMax)
		ended = err != nil || chunk.Last
		return err
	}
	return nil
}
