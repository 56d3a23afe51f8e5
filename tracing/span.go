package tracing

import (
	"context"
	"fmt"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"
)

// Interval is when something happened, according to this region's wall clock.
type Interval struct{ Start, End time.Time }

// Accepted records that this region has received the entry of a commit, and has flushed it to its log.
func (t *Tracer) Accepted(c Commit, received time.Time, flush Interval) {
	if t.Sampled(c) {
		s := t.spansOf(c)
		accept := s.belowCommit("accept", Interval{received, flush.End}, !c.Own)
		s.child(accept, "flush", flush)
	}
}

// Applied records that this region has replayed a commit.
func (t *Tracer) Applied(c Commit, at Interval) {
	if t.Sampled(c) {
		s := t.spansOf(c)
		s.belowCommit("apply", at, true)
	}
}

// spans makes spans of one commit in this region.
type spans struct {
	tracer *Tracer
	id     identity
	common []attribute.KeyValue // of all of them
}

func (t *Tracer) spansOf(c Commit) spans {
	common := append(make([]attribute.KeyValue, 0, 12),
		attribute.String("region", t.region),
		attribute.String("incarnation", fmt.Sprintf("%016x", c.Incarnation)),
		attribute.String("lsn", c.EndLSN.String()),
		attribute.String("db.system.name", "postgresql"),
	)
	if c.Group != 0 {
		common = append(common, attribute.Int64("group", int64(c.Group)), attribute.String("shard", c.Shard))
	}
	if c.Slot != 0 {
		common = append(common, attribute.Int64("slot", int64(c.Slot)))
	}
	if c.BallotCounter != 0 {
		common = append(common, attribute.String("ballot", fmt.Sprintf("%d.%d", c.BallotCounter, c.BallotReplica)))
	}
	if c.Xid != 0 {
		common = append(common, attribute.Int64("xid", int64(c.Xid)), attribute.Int64("rows", int64(c.Rows)), attribute.Int64("bytes", int64(c.Bytes)))
	}
	if name := t.databaseName(c.Database); name != "" {
		common = append(common, attribute.String("db.namespace", name))
	}
	return spans{tracer: t, id: identify(t.cluster, c), common: common}
}

// child makes a span below another one, and returns its id.
func (s spans) child(parent [8]byte, name string, at Interval, options ...trace.SpanStartOption) [8]byte {
	self := spanID(parent, name, s.tracer.region, at.Start)
	s.emit(trace.SpanContextConfig{SpanID: parent}, self, name, at, options...)
	return self
}

// belowCommit makes a span below the span commit, which the leader makes: perhaps this process, perhaps another.
func (s spans) belowCommit(name string, at Interval, byOther bool) [8]byte {
	self := spanID(s.id.commitID, name, s.tracer.region, at.Start)
	s.emit(trace.SpanContextConfig{SpanID: s.id.commitID, Remote: byOther}, self, name, at)
	return self
}

// emit makes a span. A parent without a span id makes it the root.
func (s spans) emit(parent trace.SpanContextConfig, self [8]byte, name string, at Interval, options ...trace.SpanStartOption) {
	s.tracer.exporter.made.Add(1)
	parent.TraceID = s.id.traceID
	parent.TraceFlags |= trace.FlagsSampled
	ctx := context.WithValue(context.Background(), idsKey{}, ids{trace: s.id.traceID, span: self})
	ctx = trace.ContextWithSpanContext(ctx, trace.NewSpanContext(parent))
	_, span := s.tracer.tracer.Start(ctx, name, append(options, trace.WithTimestamp(at.Start), trace.WithAttributes(s.common...))...)
	span.End(trace.WithTimestamp(at.End))
}

type idsKey struct{}

// ids are the ids for the next span.
type ids struct {
	trace trace.TraceID
	span  trace.SpanID
}

// contextIDs gives spans the ids that emit has put into the context.
type contextIDs struct{}

func (contextIDs) NewIDs(ctx context.Context) (trace.TraceID, trace.SpanID) {
	v := mustIDs(ctx)
	return v.trace, v.span
}

func (contextIDs) NewSpanID(ctx context.Context, _ trace.TraceID) trace.SpanID {
	return mustIDs(ctx).span
}

func mustIDs(ctx context.Context) ids {
	v, ok := ctx.Value(idsKey{}).(ids)
	if !ok {
		panic("tracing: a span was started without its ids")
	}
	return v
}
