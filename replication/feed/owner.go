package feed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"
)

// A stream names its cluster twice: in its metadata, and at the end of its description,
// because NATS before 2.10 drops metadata without an error.
const (
	metadataClusterID  = "quorate-cluster-id"
	describedClusterID = ", cluster id "
)

// clusterIDOf returns the id of the cluster that a stream belongs to; empty if it names none.
func clusterIDOf(stream jetstream.StreamConfig) string {
	if id := stream.Metadata[metadataClusterID]; id != "" {
		return id
	}
	_, id, _ := strings.Cut(stream.Description, describedClusterID)
	return id
}

// checkOwner returns an error unless the stream holds this cluster's changes.
func (p *Publisher) checkOwner(ctx context.Context, stream jetstream.Stream) error {
	info := stream.CachedInfo()
	switch id := clusterIDOf(info.Config); {
	case id == p.cfg.ClusterID || slices.Contains(p.cfg.ContinuedIDs, id):
		return nil
	case id == "":
		if err := p.matchLog(ctx, stream); err != nil {
			return fmt.Errorf("stream %s names no cluster id, and %w; if it is this cluster's, end its description with %q; otherwise delete it",
				info.Config.Name, err, describedClusterID+p.cfg.ClusterID)
		}
		return nil
	default:
		return fmt.Errorf("stream %s belongs to cluster id %q, not %q: delete it, or give this cluster another name", info.Config.Name, id, p.cfg.ClusterID)
	}
}

// lookBackMax is how many messages matchLog reads in search of a transaction.
const lookBackMax = 256

// matchLog returns an error unless the stream is unused, or its newest transaction is in this
// cluster's log, in the same slot. Earlier releases named the cluster in the metadata alone,
// so their streams on an old server can be recognised only by their content.
func (p *Publisher) matchLog(ctx context.Context, stream jetstream.Stream) error {
	state := stream.CachedInfo().State
	if state.LastSeq == 0 {
		return nil
	}
	for sequence := state.LastSeq; sequence >= max(1, state.FirstSeq) && state.LastSeq-sequence < lookBackMax; sequence-- {
		once, cancel := p.call(ctx)
		msg, err := stream.GetMsg(once, sequence)
		cancel()
		if err != nil {
			return fmt.Errorf("its message %d cannot be read: %w", sequence, err)
		}
		var said struct {
			Slot        uint64
			Transaction *struct{ LSN, Incarnation string }
		}
		if err := json.Unmarshal(msg.Data, &said); err != nil {
			return fmt.Errorf("its message %d is not the feed's", sequence)
		}
		if said.Transaction == nil {
			continue
		}
		once, cancel = p.call(ctx) // a slot beyond the end of the log would be awaited
		batch, err := p.cfg.Source.Read(once, said.Slot)
		cancel()
		if err == nil && len(batch.Items) > 0 {
			item := batch.Items[0]
			if item.Slot == said.Slot && item.Payload.Header.EndLSN.String() == said.Transaction.LSN &&
				fmt.Sprintf("%016x", item.Incarnation) == said.Transaction.Incarnation {
				return nil
			}
		}
		return fmt.Errorf("its last transaction, of slot %d, is not in this cluster's log", said.Slot)
	}
	return errors.New("it holds no recent transaction to compare with the log")
}
