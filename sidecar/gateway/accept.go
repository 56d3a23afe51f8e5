package gateway

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"quorate/sidecar/host/descriptors"
	"quorate/sidecar/host/fdstore"
)

const (
	acceptPause = 50 * time.Millisecond // after an error
	// freeFilesMin is how many descriptors must be free before a port takes clients again. A session needs two.
	freeFilesMin = 8
)

func (g *Gateway) accept(ctx context.Context, l listener) {
	for ctx.Err() == nil {
		conn, err := l.pending.accept()
		switch {
		case err == nil:
			if err := descriptors.Spare(1); err != nil {
				conn.leave()
				conn.accepted.Close()
				g.refuseWhileExhausted(ctx, l, err)
				continue
			}
			g.serving.Go(func() { g.serve(ctx, conn, l.writes) })
		case errors.Is(err, net.ErrClosed):
			return
		case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
			g.refuseWhileExhausted(ctx, l, err)
		default:
			time.Sleep(acceptPause)
		}
	}
}

// refuseWhileExhausted has a port refuse clients until the process has descriptors to spare. The kernel would
// go on completing their connections, and they would wait instead of trying their next host.
func (g *Gateway) refuseWhileExhausted(ctx context.Context, l listener, why error) {
	if !g.recent.Told("files: " + l.key) {
		g.cfg.Logger.Error("clients refused: out of file descriptors; raise LimitNOFILE or lower gateway.sessions_max", "port", l.key, "err", why)
	}
	fdstore.Suspend(l.key, l.pending.listener)
	for {
		select {
		case <-time.After(acceptPause):
		case <-ctx.Done():
			return
		}
		if descriptors.Spare(freeFilesMin) == nil && fdstore.Resume(l.key, l.pending.listener) == nil {
			return
		}
	}
}
