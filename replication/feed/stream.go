package feed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
)

func (p *Publisher) streamConfig() jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name:        StreamName(p.cfg.Cluster, p.cfg.Shard),
		Description: "changes of shard " + p.cfg.Shard + " in commit order" + describedClusterID + p.cfg.ClusterID,
		Subjects:    []string{p.subjects.all()},
		Retention:   jetstream.LimitsPolicy,
		Discard:     jetstream.DiscardOld,
		Storage:     jetstream.FileStorage,
		Compression: jetstream.S2Compression,
		MaxBytes:    p.cfg.MaxBytes,
		Replicas:    p.cfg.Replicas,
		Duplicates:  p.cfg.DuplicateWindow,
		// MaxAge is not set: see expire.
		Metadata: map[string]string{metadataClusterID: p.cfg.ClusterID},
	}
}

// call limits the time of one request to JetStream.
func (p *Publisher) call(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, p.cfg.AckTimeout)
}

// openStream finds the shard's stream, or creates it, and updates its limits.
func (p *Publisher) openStream(ctx context.Context, js jetstream.JetStream) (jetstream.Stream, error) {
	p.update(func(s *Status) {
		if s.Err == nil {
			s.State = "opening the stream"
		}
	})
	name := StreamName(p.cfg.Cluster, p.cfg.Shard)
	once, cancel := p.call(ctx)
	defer cancel()
	stream, err := js.Stream(once, name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return p.createStream(ctx, js)
	}
	if err != nil {
		return nil, fmt.Errorf("look up stream %s (JetStream may have no leader): %w", name, err)
	}
	if id := clusterIDOf(stream.CachedInfo().Config); slices.Contains(p.cfg.FormerIDs, id) && !slices.Contains(p.cfg.ContinuedIDs, id) { // it may hold commits that were lost
		if err := js.DeleteStream(once, name); err != nil {
			return nil, fmt.Errorf("delete stream %s, which is from before a recovery: %w", name, err)
		}
		return p.createStream(ctx, js)
	}
	if err := p.checkOwner(ctx, stream); err != nil {
		return nil, err
	}
	// The stream can be used as it is; maintain tries again and reports a failure.
	if updated, err := p.updateStream(ctx, js, stream); err == nil {
		return updated, nil
	}
	return stream, nil
}

// createStream creates the stream with as many replicas as there are servers to take them,
// but with no fewer than a majority of those wanted. maintain adds the rest.
func (p *Publisher) createStream(ctx context.Context, js jetstream.JetStream) (jetstream.Stream, error) {
	want := p.streamConfig()
	for {
		once, cancel := p.call(ctx)
		stream, err := js.CreateStream(once, want)
		cancel()
		switch {
		case err == nil:
			return stream, nil
		case isAlone(err) && want.Replicas > 1:
			want.Replicas = 1
		case lacksServers(err) && want.Replicas > p.cfg.Replicas/2+1:
			want.Replicas--
		default:
			return nil, fmt.Errorf("create stream %s with %d replicas: %w", want.Name, want.Replicas, err)
		}
	}
}

// updateStream gives the stream the configured limits, and as many of the configured
// replicas as there are servers for. It goes by the stream's cached state.
func (p *Publisher) updateStream(ctx context.Context, js jetstream.JetStream, stream jetstream.Stream) (jetstream.Stream, error) {
	info, want := stream.CachedInfo(), p.streamConfig()
	have := info.Config
	if owed := have.Metadata[metadataOvertaken]; owed != "" {
		want.Metadata[metadataOvertaken] = owed
	}
	if int64(info.State.Bytes) > want.MaxBytes { // JetStream would delete what consumers need: see makeRoom
		want.MaxBytes = have.MaxBytes
	}
	if want.MaxBytes < have.MaxBytes && info.State.Msgs > 0 {
		// A limit that the last message does not fit into would delete it, and with it
		// the position.
		once, cancel := p.call(ctx)
		last, err := stream.GetMsg(once, info.State.LastSeq)
		cancel()
		if err != nil {
			return nil, fmt.Errorf("read the stream's last message: %w", err)
		}
		if int64(len(last.Data)) > want.MaxBytes/2 {
			want.MaxBytes = have.MaxBytes
		}
	}
	for have.MaxBytes != want.MaxBytes || have.Replicas != want.Replicas || have.Duplicates != want.Duplicates || have.MaxAge != 0 || clusterIDOf(have) != p.cfg.ClusterID {
		once, cancel := p.call(ctx)
		updated, err := js.UpdateStream(once, want)
		cancel()
		switch {
		case err == nil:
			return updated, nil
		case (isAlone(err) || lacksServers(err)) && want.Replicas > have.Replicas:
			want.Replicas--
		default:
			return nil, fmt.Errorf("update stream %s: %w", want.Name, err)
		}
	}
	return stream, nil
}

// bodyBytesMax returns the size of the largest message body. A message takes half of the
// stream at most: JetStream deletes messages until the stream fits its limit, even the
// newest one.
func bodyBytesMax(payloadBytesMax, streamBytesMax int64, stream jetstream.StreamConfig) int {
	limit := min(payloadBytesMax, streamBytesMax/2)
	for _, other := range []int64{stream.MaxBytes / 2, int64(stream.MaxMsgSize)} {
		if other > 0 {
			limit = min(limit, other)
		}
	}
	const headerBytesMax = 4096 // ours are much smaller
	return int(limit - min(headerBytesMax, limit/2))
}

// lacksServers reports whether a request failed because too few servers are up to take the
// replicas.
func lacksServers(err error) bool {
	const noSuitablePeers, insufficientResources = 10005, 10023
	api, ok := errors.AsType[*jetstream.APIError](err)
	return ok && (api.ErrorCode == noSuitablePeers || api.ErrorCode == insufficientResources)
}

// isAlone reports whether a request failed because it asked for replicas of a server that
// belongs to no NATS cluster, which an external one need not.
func isAlone(err error) bool {
	const replicasNotSupported = 10074
	api, ok := errors.AsType[*jetstream.APIError](err)
	return ok && api.ErrorCode == replicasNotSupported
}

// tail is the end of a stream; all zero but next in a new one.
type tail struct {
	sequence uint64
	at       position // of the last message
	next     uint64   // the first slot that may not be published completely
}

// readTail reads the stream's last message.
func (p *Publisher) readTail(ctx context.Context, stream jetstream.Stream) (tail, error) {
	ctx, cancel := p.call(ctx)
	defer cancel()
	for {
		info, err := stream.Info(ctx)
		if err != nil {
			return tail{}, fmt.Errorf("read the stream's state: %w", err)
		}
		last := info.State.LastSeq
		if last == 0 {
			return tail{next: 1}, nil
		}
		msg, err := stream.GetMsg(ctx, last)
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			// It was deleted between the two calls, because the stream is at its limit
			// or by someone else.
			if again, err := stream.Info(ctx); err == nil && again.State.LastSeq != last {
				continue
			}
			return tail{}, fmt.Errorf("the last message of stream %s, sequence %d, was deleted, and with it the feed's position; "+
				"delete the stream, and a new one begins where the log does", info.Config.Name, last)
		}
		if err != nil {
			return tail{}, fmt.Errorf("read the stream's last message, sequence %d: %w", last, err)
		}
		group, at, err := parseMessageID(msg.Header.Get(jetstream.MsgIDHeader))
		if err == nil && group != p.cfg.Group {
			err = fmt.Errorf("it is of group %d, not %d", group, p.cfg.Group)
		}
		if err != nil {
			return tail{}, fmt.Errorf("the stream's last message, sequence %d on %s, is not the feed's: %w", last, msg.Subject, err)
		}
		var said struct{ Last bool }
		if err := json.Unmarshal(msg.Data, &said); err != nil {
			return tail{}, fmt.Errorf("the stream's last message, sequence %d on %s, is not the feed's: %w", last, msg.Subject, err)
		}
		t := tail{sequence: last, at: at, next: at.Slot}
		if said.Last {
			t.next++ // the slot is complete, and the log need not hold it any more
		}
		return t, nil
	}
}
