package capture

import (
	"context"

	"quorate/replication/entry"
)

// Driven is the decoder of a Stream without its connection and goroutines. The simulator plays the server for it.
type Driven struct{ decoder *decoder }

// NewDriven uses Handler, Pieces and FragmentBytesMax of cfg. Its attempts follow lastAttempt, and its
// transaction ids are of the first epoch.
func NewDriven(cfg Config, server Inspector, lastAttempt uint64) Driven {
	d := newDecoder(cfg.Handler, cfg.FragmentBytesMax, 0, lastAttempt)
	d.blocks.pieces, d.blocks.inspector = cfg.Pieces, server
	return Driven{d}
}

// Message processes a pgoutput message with the position that the server gives it, and may change its bytes.
func (d Driven) Message(ctx context.Context, at entry.LSN, m []byte) error {
	d.decoder.blocks.at = at
	return d.decoder.message(ctx, m)
}

// Keepalive processes the server's statement that everything up to walEnd was sent.
func (d Driven) Keepalive(ctx context.Context, walEnd entry.LSN) error {
	return d.decoder.keepalive(ctx, walEnd)
}
