package backup

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/klauspost/compress/s2"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"quorate/paxosgroup"
	"quorate/snapshot/snapshotpb"
)

const (
	snapshotProtocol = 1
	// stallMax is how long a store may accept nothing of an image, whose snapshot holds back vacuum
	// and the truncation of the log.
	stallMax = 5 * time.Minute
)

var errStalled = fmt.Errorf("the store has accepted nothing for %v", stallMax)

// sender is the stream on which a snapshot server in this process answers.
type sender[T any] struct {
	grpc.ServerStream
	ctx  context.Context
	send func(*T) error
}

func (s sender[T]) Context() context.Context { return s.ctx }
func (s sender[T]) Send(m *T) error          { return s.send(m) }

// WriteImage stores an image of source, one part at a time. If it fails before the manifest, it
// returns the id for Abandon. logs are those of the source's region, and give the image its links.
func (a *Archive) WriteImage(ctx context.Context, by Writer, source snapshotpb.SnapshotServer, logs map[paxosgroup.GroupID]GroupLog) (Image, error) {
	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	opened := make(chan *snapshotpb.Manifest, 1)
	serving.Go(func() { // the image lasts as long as this call
		request := &snapshotpb.OpenRequest{ClusterId: a.clusterID, Protocol: snapshotProtocol, Level: math.MaxUint32}
		cancel(source.Open(request, sender[snapshotpb.Manifest]{ctx: ctx, send: func(m *snapshotpb.Manifest) error {
			opened <- m
			return nil
		}}))
	})
	var img Image
	var err error
	select {
	case m := <-opened:
		img, err = a.writeImage(ctx, by, source, logs, m, func() { cancel(errStalled) })
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return img, err
}

func (a *Archive) writeImage(ctx context.Context, by Writer, source snapshotpb.SnapshotServer, logs map[paxosgroup.GroupID]GroupLog, m *snapshotpb.Manifest, stalled func()) (Image, error) {
	stands, err := logsOf(m)
	if err != nil {
		return Image{}, err
	}
	now := a.now().UTC()
	for i, in := range stands {
		var committed time.Time
		if stands[i].Link, committed = logs[in.Group].linkAt(in.Slot); committed.After(now) { // by the leader's clock, which targets go by
			now = committed
		}
	}
	h := &header{Image: &imageHeader{
		ID: now.Format(nameTime) + "-" + rand.Text()[:8], Time: now, Logs: stands, ServerVersion: m.ServerVersionNum, Recipients: a.keys.fingerprint(),
		Further: len(m.Further),
	}}
	if _, err := a.sealReadable(h, by, nil); err != nil { // before hours are spent on the parts
		return Image{}, err
	}
	if h.Image.Parts, err = a.writeParts(ctx, h.Image.ID, source, m, stalled); err != nil {
		return Image{ID: h.Image.ID}, err
	}
	raw, err := proto.Marshal(m)
	if err != nil {
		return Image{ID: h.Image.ID}, err
	}
	object, err := a.sealReadable(h, by, raw)
	if err != nil {
		return Image{ID: h.Image.ID}, err
	}
	defer time.AfterFunc(stallMax, stalled).Stop()
	return imageOf(h, int64(len(object))), a.store.Put(ctx, a.manifestName(h.Image.ID), bytes.NewReader(object))
}

// writeParts stores the parts of all databases, and has the source confirm them. The schemas come first, because a
// schema change may void an image until they are read. The first database comes last, because it ends the image.
func (a *Archive) writeParts(ctx context.Context, id string, source snapshotpb.SnapshotServer, m *snapshotpb.Manifest, stalled func()) ([]Body, error) {
	bodies, databases := make([]Body, countParts(m)), partsOf(m)
	write := func(d databaseParts, part int) (err error) {
		bodies[d.first+part], err = a.writePart(ctx, a.partName(id, d.first+part), stalled, func(ctx context.Context, send func(*snapshotpb.Chunk) error) error {
			return source.Fetch(&snapshotpb.FetchRequest{Image: d.manifest.Image, Part: uint32(part)}, sender[snapshotpb.Chunk]{ctx: ctx, send: send})
		})
		if err != nil {
			return fmt.Errorf("part %d: %w", d.first+part, err)
		}
		return nil
	}
	for _, d := range databases {
		if err := write(d, 0); err != nil {
			return nil, err
		}
	}
	for _, d := range slices.Backward(databases) {
		for part := 1; part < d.count(); part++ {
			if err := write(d, part); err != nil {
				return nil, err
			}
		}
		if _, err := source.Complete(ctx, &snapshotpb.CompleteRequest{Image: d.manifest.Image}); err != nil {
			return nil, err
		}
	}
	return bodies, nil
}

// logsOf returns where the image of a manifest stands in each log.
func logsOf(m *snapshotpb.Manifest) ([]ImageLog, error) {
	logs, err := positionsOf(m)
	if err != nil || len(m.Earlier) == 0 {
		return logs, err
	}
	var earlier map[paxosgroup.GroupID][]byte // a seeding.Earlier
	if err := json.Unmarshal(m.Earlier, &earlier); err != nil {
		return nil, fmt.Errorf("logs before the image: %w", err)
	}
	for i := range logs {
		if encoded := earlier[logs[i].Group]; encoded != nil {
			base, err := paxosgroup.DecodeBase(encoded)
			if err != nil {
				return nil, fmt.Errorf("log of shard %s before the image: %w", logs[i].Shard, err)
			}
			logs[i].Earlier = logs[i].Slot - min(logs[i].Slot, base.Slot)
		}
	}
	return logs, nil
}

func positionsOf(m *snapshotpb.Manifest) ([]ImageLog, error) {
	logs := []ImageLog{{Group: MainGroup, Shard: "main", Slot: paxosgroup.Slot(m.Slot), Base: m.Base}}
	if len(m.Shards) == 0 {
		return logs, nil
	}
	var shards []struct { // of seeding.ShardImage
		Record struct {
			Name   string             `json:"name"`
			Number paxosgroup.GroupID `json:"number"`
		} `json:"record"`
		Base []byte `json:"base"`
	}
	if err := json.Unmarshal(m.Shards, &shards); err != nil {
		return nil, fmt.Errorf("shards of the image: %w", err)
	}
	for _, s := range shards {
		base, err := paxosgroup.DecodeBase(s.Base)
		if err != nil {
			return nil, fmt.Errorf("shard %s of the image: %w", s.Record.Name, err)
		}
		logs = append(logs, ImageLog{Group: s.Record.Number, Shard: s.Record.Name, Slot: base.Slot, Base: s.Base})
	}
	return logs, nil
}

// writerFunc is an io.Writer.
type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// writePart streams the chunks of a part into the store.
func (a *Archive) writePart(ctx context.Context, name string, stalled func(), fetch func(context.Context, func(*snapshotpb.Chunk) error) error) (Body, error) {
	pr, pw := io.Pipe()
	stored := make(chan error, 1)
	go func() {
		err := a.store.Put(ctx, name, pr)
		pr.CloseWithError(err)
		stored <- err
	}()
	var refused error // the source would report it as a failure of its own
	buffered := bufio.NewWriterSize(writerFunc(func(p []byte) (n int, _ error) {
		defer time.AfterFunc(stallMax, stalled).Stop()
		n, refused = pw.Write(p)
		return n, refused
	}), 256<<10)
	body, err := a.encodePart(ctx, buffered, fetch)
	if err == nil {
		err = buffered.Flush()
	}
	if refused != nil {
		err = refused
	}
	pw.CloseWithError(err)
	defer time.AfterFunc(stallMax, stalled).Stop()
	if failed := <-stored; err == nil {
		err = failed
	}
	return body, err
}

func (a *Archive) encodePart(ctx context.Context, to io.Writer, fetch func(context.Context, func(*snapshotpb.Chunk) error) error) (Body, error) {
	w, err := a.keys.newBodyWriter(to, imageLevel)
	if err != nil {
		return Body{}, err
	}
	var raw []byte
	ended := false
	err = fetch(ctx, func(c *snapshotpb.Chunk) (err error) {
		if c.Codec == snapshotpb.Codec_S2 { // zstd makes much less of the original
			if raw, err = s2.Decode(raw[:cap(raw)], c.Data); err != nil {
				return err
			}
			c.Codec, c.Data = snapshotpb.Codec_NONE, raw
		}
		ended = c.Last
		_, err = protodelim.MarshalTo(w, c)
		return err
	})
	if err != nil {
		return Body{}, err
	}
	if !ended {
		return Body{}, errors.New("the source did not send its end")
	}
	return w.finish()
}
