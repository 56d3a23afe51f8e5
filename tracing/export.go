package tracing

import (
	"context"
	"log/slog"
	"regexp"
	"strconv"
	"sync/atomic"
	"time"

	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

// countingExporter counts exported spans. It logs the loss of spans once, and once more
// when the export works again, so that a missing collector does not fill the log.
type countingExporter struct {
	sdktrace.SpanExporter
	logger *slog.Logger
	url    string

	made, exported, failed atomic.Uint64
	down                   bool      // then batches are exported one at a time
	warned                 time.Time // when a partial success was last logged
}

// warnEvery is the least interval between log lines about partial successes.
const warnEvery = 10 * time.Minute

// partialText matches the error by which the exporter reports OTLP's partial success. Its type
// is internal to the exporter.
var partialText = regexp.MustCompile(`(?s)^(?:traces export: )?OTLP partial success: .* \((\d+) spans rejected\)$`)

// partialSuccess reports whether err says that the collector took the batch, and how many of
// its spans it rejected.
func partialSuccess(err error) (rejected uint64, ok bool) {
	if err == nil {
		return 0, false
	}
	match := partialText.FindStringSubmatch(err.Error())
	if match == nil {
		return 0, false
	}
	rejected, err = strconv.ParseUint(match[1], 10, 64)
	return rejected, err == nil
}

func (e *countingExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	err := e.SpanExporter.ExportSpans(ctx, spans)
	rejected, partial := partialSuccess(err)
	if err != nil && !partial {
		e.failed.Add(uint64(len(spans)))
		if !e.down {
			e.down = true
			e.logger.Warn("cannot export spans: dropping them until the collector answers", "url", e.url, "err", err)
		}
		// The error is not returned, because the SDK would log it for every batch.
		return nil
	}
	rejected = min(rejected, uint64(len(spans)))
	e.failed.Add(rejected)
	e.exported.Add(uint64(len(spans)) - rejected)
	if partial && time.Since(e.warned) > warnEvery {
		e.warned = time.Now()
		e.logger.Warn("collector answered with a warning or rejected some spans", "url", e.url, "rejected", rejected, "err", err)
	}
	if e.down {
		e.down = false
		e.logger.Info("exporting spans again", "url", e.url)
	}
	return nil
}

func (e *countingExporter) stats() Stats {
	return Stats{Made: e.made.Load(), Exported: e.exported.Load(), Failed: e.failed.Load()}
}
