package region

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/statistics"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/database"
)

// analyzeRetry is the pause after the worker for ANALYZE has failed.
const analyzeRetry = 5 * time.Second

// repeatAnalyze has all regions analyze the tables that a client analyzes on their leader. A failure
// costs only statistics, so it never ends the connection.
func repeatAnalyze(ctx context.Context, d *database.Database) error {
	worker := statistics.Worker{Logger: d.Log, Lender: d.Periodic, Due: d.Gauge.DueWithin(activity.RestMax),
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return d.Server.Connect(ctx, purpose.Analyze) }}
	for logged := ""; ; {
		err := worker.Run(ctx)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(analyzeRetry): // by then the connection has ended, if the server is gone
		}
		if text := pgsession.RedactError(err).Error(); text != logged {
			d.Log.Warn("cannot replicate ANALYZE, retrying", "err", text)
			logged = text
		}
	}
}
