package tracing

import (
	"slices"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"quorate/tracing/wait"
)

// A part of a wait gets a span of its own if it takes this long, and at least this share of the whole wait.
const (
	partSpanMin   = 20 * time.Millisecond
	partSpanShare = 20 // a twentieth
)

// Wait is what the client of a commit has waited for.
type Wait struct {
	Parts  wait.Parts // at least one
	Pieces wait.Pieces
	// Deposed says that another region may have led since, and that the client's gateway has not reported its answer. The
	// gateway may record the wait too. The span of this region then gets another id.
	Deposed bool
}

// Waited records the span commit, and the spans of its stages. The caller has found that the commit is
// Sampled, or AdmitSlow has admitted it.
func (t *Tracer) Waited(c Commit, w Wait) {
	if t == nil {
		return
	}
	s, whole := t.spansOf(c), intervalOf(w.Parts)
	root := s.id.commitID
	if w.Deposed {
		root = spanID(root, "commit", t.region, whole.Start)
	}
	if p := w.Pieces; p.Count > 0 {
		s.child(root, "pieces", Interval{p.First, p.Last},
			trace.WithAttributes(attribute.Int("pieces.count", p.Count), attribute.Int64("pieces.bytes", int64(p.Bytes))))
	}
	if b := w.Pieces.Brake; b.Took > 0 { // one span for all periods, so that a trace does not grow with its transaction
		s.child(root, "brake", Interval{b.First, b.First.Add(b.Took)}, trace.WithAttributes(attribute.String("brake.pace_of", b.PaceOf)))
	}
	shown := max(partSpanMin, whole.End.Sub(whole.Start)/partSpanShare)
	for rest := w.Parts; len(rest) > 0; {
		n := slices.IndexFunc(rest, func(p wait.Part) bool { return p.Stage != rest[0].Stage })
		if n < 0 {
			n = len(rest)
		}
		stage := s.child(root, string(rest[0].Stage), intervalOf(rest[:n]), t.causeOf(c, rest[:n].Main())...)
		for i := range rest[:n] {
			if p := &rest[i]; p.Took() >= shown && p.Cause != wait.Unexplained {
				s.child(stage, partName(p), Interval{p.From, p.To}, t.causeOf(c, p)...)
			}
		}
		rest = rest[n:]
	}
	client := trace.SpanContextConfig{SpanID: c.Client.SpanID, TraceFlags: trace.TraceFlags(c.Client.Flags), Remote: c.Client.SpanID != [8]byte{}}
	s.emit(client, root, "commit", whole, append(t.causeOf(c, w.Parts.Main()),
		trace.WithSpanKind(trace.SpanKindServer), trace.WithAttributes(attribute.String("db.operation.name", "COMMIT")))...)
}

func intervalOf(parts wait.Parts) Interval { return Interval{parts[0].From, parts[len(parts)-1].To} }

// partName has the cause and the region, because a viewer shows nothing else of a span without a click.
func partName(p *wait.Part) string {
	name := "wait: " + strings.ReplaceAll(p.Cause.String(), "_", " ")
	if p.Region != "" {
		name += " of " + p.Region
	}
	return name
}

// causeOf returns the attributes that name the cause of a part, and the link to the commit that it waited for.
func (t *Tracer) causeOf(c Commit, p *wait.Part) []trace.SpanStartOption {
	if p.Cause == wait.Unexplained {
		return nil
	}
	attributes := []attribute.KeyValue{attribute.String("wait.cause", p.Cause.String()), attribute.String("wait.description", p.Cause.Description())}
	if p.Region != "" {
		attributes = append(attributes, attribute.String("wait.region", p.Region))
	}
	behind := p.Behind.Header
	if behind.Xid != 0 {
		attributes = append(attributes, attribute.Int64("wait.xid", int64(behind.Xid)), attribute.String("wait.database", t.databaseName(behind.Database)),
			attribute.Int64("wait.rows", int64(behind.Changes)), attribute.Int64("wait.bytes", int64(behind.BodyBytes)))
	}
	options := []trace.SpanStartOption{trace.WithAttributes(attributes...)}
	if p.Behind.Traced {
		other := identify(t.cluster, Commit{Incarnation: c.Incarnation, EndLSN: behind.EndLSN, Client: behind.Trace})
		options = append(options, trace.WithLinks(trace.Link{
			SpanContext: trace.NewSpanContext(trace.SpanContextConfig{TraceID: other.traceID, SpanID: other.commitID, TraceFlags: trace.FlagsSampled}),
		}))
	}
	return options
}
