package region

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/statistics"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/pgserver/purpose"
)

// analyzeRetry is the pause after the worker for ANALYZE has failed.
const analyzeRetry = 5 * time.Second

// repeatAnalyze has all regions analyze the tables that a client analyzes on their leader. A failure
// costs only statistics, so it never ends the connection.
func (c *connection) repeatAnalyze(ctx context.Context) error {
	return repeatAnalyze(ctx, c.server, c.server.Gauge.Due(), c.log)
}

func repeatAnalyze(ctx context.Context, in *pgserver.Server, due func() bool, log *slog.Logger) error {
	worker := statistics.Worker{Logger: log, Due: due,
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return in.Connect(ctx, purpose.Analyze) }}
	for logged := ""; ; {
		err := worker.Run(ctx)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(analyzeRetry): // by then the connection has ended, if the server is gone
		}
		if text := pgsession.RedactError(err).Error(); text != logged {
			log.Warn("cannot replicate ANALYZE, retrying", "err", text)
			logged = text
		}
	}
}
