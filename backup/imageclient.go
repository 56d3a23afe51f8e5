package backup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"quorate/replication/entry"
	"quorate/snapshot/snapshotpb"
)

// chunkBytesMax bounds an encoded chunk.
const chunkBytesMax = 4 << 20

// ImageClient returns a connection that answers from a stored image, for snapshot.LoadConfig.Client. It shows one
// of the image's databases, as if there were no other.
func (a *Archive) ImageClient(img Image, database entry.Database) grpc.ClientConnInterface {
	return &imageClient{archive: a, image: img, database: database}
}

type imageClient struct {
	archive  *Archive
	image    Image
	database entry.Database
	opened   atomic.Pointer[databaseParts]
}

// Invoke answers Complete. The source had confirmed the image before its manifest was written.
func (c *imageClient) Invoke(_ context.Context, method string, _, _ any, _ ...grpc.CallOption) error {
	if method != snapshotpb.Snapshot_Complete_FullMethodName {
		return fmt.Errorf("a stored image cannot answer %s", method)
	}
	return nil
}

// NewStream answers Open and Fetch.
func (c *imageClient) NewStream(ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	if method != snapshotpb.Snapshot_Open_FullMethodName && method != snapshotpb.Snapshot_Fetch_FullMethodName {
		return nil, fmt.Errorf("a stored image cannot answer %s", method)
	}
	return &imageStream{client: c, ctx: ctx}, nil
}

// imageStream is one call with one request and a stream of answers.
type imageStream struct {
	grpc.ClientStream
	client  *imageClient
	ctx     context.Context
	receive func(proto.Message) error
}

func (s *imageStream) Context() context.Context { return s.ctx }
func (s *imageStream) CloseSend() error         { return nil }
func (s *imageStream) RecvMsg(m any) error      { return s.receive(m.(proto.Message)) }

func (s *imageStream) SendMsg(request any) (err error) {
	switch r := request.(type) {
	case *snapshotpb.OpenRequest:
		s.receive, err = s.client.open(s.ctx, r)
	case *snapshotpb.FetchRequest:
		s.receive, err = s.client.fetch(s.ctx, int(r.Part))
	default:
		err = fmt.Errorf("a stored image cannot answer a %T", request)
	}
	return err
}

func (c *imageClient) open(ctx context.Context, r *snapshotpb.OpenRequest) (func(proto.Message) error, error) {
	m, err := c.archive.Manifest(ctx, c.image)
	if err != nil {
		return nil, err
	}
	if m.Level > r.Level {
		return nil, fmt.Errorf("image %s: %w", c.image.ID, ErrFormat)
	}
	all := partsOf(m)
	i := slices.IndexFunc(all, func(d databaseParts) bool { return d.database == c.database && d.manifest != nil })
	if i < 0 {
		return nil, fmt.Errorf("image %s has no database %s", c.image.ID, c.database)
	}
	c.opened.Store(&all[i])
	m = all[i].manifest
	m.Further = nil
	sent := false
	return func(into proto.Message) error {
		if sent { // like a source, keep the image until the caller is done
			<-ctx.Done()
			return ctx.Err()
		}
		sent = true
		proto.Merge(into, m)
		return nil
	}, nil
}

func (c *imageClient) fetch(ctx context.Context, part int) (func(proto.Message) error, error) {
	of := c.opened.Load()
	if of == nil || part >= of.count() {
		return nil, fmt.Errorf("image %s is not open, or has no part %d", c.image.ID, part)
	}
	part += of.first
	name := c.archive.partName(c.image.ID, part)
	content, err := c.archive.store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	closeContent := sync.OnceFunc(func() { content.Close() })
	stop := context.AfterFunc(ctx, closeContent) // a caller may leave a stream unread
	body, err := c.archive.keys.newBodyReader(content, c.image.Parts[part])
	if err != nil {
		stop()
		closeContent()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	r := bufio.NewReader(body)
	var ended error
	return func(into proto.Message) error {
		if ended != nil {
			return ended
		}
		chunk := into.(*snapshotpb.Chunk)
		err := protodelim.UnmarshalOptions{MaxSize: chunkBytesMax}.UnmarshalFrom(r, chunk)
		if err == nil && !chunk.Last {
			return nil
		}
		// The loader commits a part when it has its last chunk, so that waits for the checksum.
		extra, failed := io.Copy(io.Discard, r)
		switch {
		case errors.Is(err, ErrDamaged):
		case failed != nil:
			err = failed
		case err != nil || extra > 0:
			err = damaged("it is not a series of chunks")
		}
		stop()
		closeContent()
		body.close()
		if ended = io.EOF; err != nil {
			ended = fmt.Errorf("%s: %w", name, err)
			return ended
		}
		return nil
	}, nil
}
