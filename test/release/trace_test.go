package release

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/test/cluster"
	"quorate/test/eventually"
)

// TestTraceInJaeger reads the trace of one transaction in three regions from a real Jaeger.
func TestTraceInJaeger(t *testing.T) {
	t.Parallel() // it mostly waits
	c := cluster.Start(t, cluster.Options{Regions: 3, Feed: true, Jaeger: true})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id int PRIMARY KEY, v text)")
	const traceID, parent = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
	c.Exec(leader, "BEGIN; SELECT quorate.trace('00-"+traceID+"-"+parent+"-01'); INSERT INTO t VALUES (0, 'traced'); COMMIT")
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	query := c.Status(ctx).JaegerURL
	var trace jaegerTrace
	// Spans leave in batches, each region's by itself.
	eventually.NoError(t, 30*time.Second, "a whole trace", func(ctx context.Context) (err error) {
		trace, err = fetchTrace(ctx, query, traceID)
		if err == nil && (len(trace.regions("apply")) < 2 || len(trace.regions("accept")) < 3 || len(trace.regions("commit")) < 1) {
			err = fmt.Errorf("there are %d spans", len(trace.Spans))
		}
		return err
	})
	byName := map[string][]jaegerSpan{}
	byID := map[string]jaegerSpan{}
	for _, s := range trace.Spans {
		byName[s.OperationName] = append(byName[s.OperationName], s)
		byID[s.SpanID] = s
	}
	for name, want := range map[string]int{"commit": 1, "server": 1, "capture": 1, "propose": 1, "chosen": 1, "release": 1, "accept": 3, "flush": 3, "apply": 2} {
		if len(byName[name]) != want {
			t.Errorf("%d spans %q, want %d", len(byName[name]), name, want)
		}
	}
	if t.Failed() {
		t.Fatalf("spans: %+v", trace.Spans)
	}
	if warnings := trace.skewWarnings(); len(warnings) > 0 {
		t.Errorf("Jaeger warns: %q", warnings)
	}
	root := byName["commit"][0]
	if root.parent() != parent {
		t.Errorf("the parent of commit is %q, not the client's %q", root.parent(), parent)
	}
	for name, spans := range byName {
		for _, s := range spans {
			switch {
			case name == "commit" || strings.HasPrefix(name, "wait: "):
			case name == "flush":
				if p := byID[s.parent()]; p.OperationName != "accept" || trace.region(p) != trace.region(s) {
					t.Errorf("flush of %s hangs under %s of %s", trace.region(s), p.OperationName, trace.region(p))
				}
			case s.parent() != root.SpanID:
				t.Errorf("%s of %s does not hang under commit", name, trace.region(s))
			}
			// One machine, one clock: nothing begins before its commit did.
			if s.StartTime < root.StartTime || s.Duration < 0 || s.Duration > 30_000_000 {
				t.Errorf("%s of %s: begins %d µs after commit, lasts %d µs", name, trace.region(s), s.StartTime-root.StartTime, s.Duration)
			}
		}
	}
	if chosen := byName["chosen"][0]; chosen.StartTime+chosen.Duration > root.StartTime+root.Duration {
		t.Error("commit ended before it was chosen")
	}
}

type jaegerTrace struct {
	Spans     []jaegerSpan
	Processes map[string]struct {
		Tags []struct {
			Key   string
			Value any
		}
	}
}

type jaegerSpan struct {
	TraceID, SpanID, ProcessID, OperationName string
	StartTime, Duration                       int64 // microseconds
	References                                []jaegerReference
	Warnings                                  []string
	Tags                                      []struct {
		Key   string
		Value any
	}
}

type jaegerReference struct{ RefType, TraceID, SpanID string }

func (s jaegerSpan) tag(key string) string {
	for _, tag := range s.Tags {
		if tag.Key == key {
			return fmt.Sprint(tag.Value)
		}
	}
	return ""
}

// span returns the first span of a name; the zero span if there is none.
func (t jaegerTrace) span(name string) jaegerSpan {
	for _, s := range t.Spans {
		if s.OperationName == name {
			return s
		}
	}
	return jaegerSpan{}
}

// skewWarnings returns the warnings in which Jaeger suspects a clock.
func (t jaegerTrace) skewWarnings() (warnings []string) {
	for _, s := range t.Spans {
		for _, warning := range s.Warnings {
			if strings.Contains(warning, "calculated delta") {
				warnings = append(warnings, s.OperationName+": "+warning)
			}
		}
	}
	return warnings
}

func (s jaegerSpan) parent() string {
	for _, r := range s.References {
		if r.RefType == "CHILD_OF" {
			return r.SpanID
		}
	}
	return ""
}

func (t jaegerTrace) region(s jaegerSpan) string {
	for _, tag := range t.Processes[s.ProcessID].Tags {
		if tag.Key == "quorate.region" {
			return fmt.Sprint(tag.Value)
		}
	}
	return ""
}

// regions returns the regions that have a span of that name.
func (t jaegerTrace) regions(name string) []string {
	var regions []string
	for _, s := range t.Spans {
		if s.OperationName == name && !slices.Contains(regions, t.region(s)) {
			regions = append(regions, t.region(s))
		}
	}
	return regions
}

func fetchTrace(ctx context.Context, query, id string) (jaegerTrace, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, query+"/api/traces/"+id, nil)
	if err != nil {
		return jaegerTrace{}, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return jaegerTrace{}, err
	}
	defer resp.Body.Close()
	var answer struct{ Data []jaegerTrace }
	decoder := json.NewDecoder(resp.Body)
	decoder.UseNumber()
	if err := decoder.Decode(&answer); err != nil {
		return jaegerTrace{}, err
	}
	if len(answer.Data) != 1 {
		return jaegerTrace{}, fmt.Errorf("%d traces of that id", len(answer.Data))
	}
	return answer.Data[0], nil
}
