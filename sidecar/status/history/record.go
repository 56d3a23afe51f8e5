package history

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"quorate/sidecar/host/credentials"
	"quorate/sidecar/status/history/historypb"
)

// The metadata with which a client describes its calls.
const (
	runKey     = "quorate-run"
	clientKey  = "quorate-client-bin"
	commandKey = "quorate-command-bin"
	reasonKey  = "quorate-reason-bin"
	stepsKey   = "quorate-steps"
)

// Describe returns a context whose gRPC calls a sidecar records as one act.
func Describe(ctx context.Context, client, command, reason string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, runKey, rand.Text(), clientKey, printable(client), commandKey, printable(command), reasonKey, printable(reason))
}

// InSteps returns a context whose calls are only steps of their act. Its outcome is unknown until the client concludes it.
func InSteps(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, stepsKey, "true")
}

// Record records that this region begins to serve a gRPC method, and returns the function that
// records the result. That one waits a moment for a majority of the regions to have the act.
func (h *History) Record(ctx context.Context, method string) (finish func(error)) {
	act := h.store.begin(h.describe(ctx, method))
	h.announce(act)
	return func(err error) {
		outcome, problem := Done, ""
		switch code := status.Code(err); {
		case err == nil && len(metadata.ValueFromIncomingContext(ctx, stepsKey)) > 0:
			outcome, problem = Unknown, unconcluded
		case err == nil:
		case ctx.Err() != nil, code == codes.Canceled, code == codes.DeadlineExceeded:
			outcome, problem = Unknown, printable(status.Convert(err).Message())
		default:
			outcome, problem = Failed, printable(status.Convert(err).Message())
		}
		h.spread(ctx, h.store.end(act, outcome, problem))
	}
}

// spread waits a moment for a majority of the regions to have an act.
func (h *History) spread(ctx context.Context, act Act) {
	select {
	case <-h.announce(act):
	case <-time.After(answerWithin):
	case <-ctx.Done():
	}
}

// Conclude implements historypb.HistoryServer.
func (s adminService) Conclude(ctx context.Context, r *historypb.ConcludeRequest) (*historypb.ConcludeReply, error) {
	outcome := Done
	if r.Interrupted {
		outcome = Unknown
	} else if r.Failed {
		outcome = Failed
	}
	if act, revised := s.history.store.conclude(s.history.describe(ctx, "").ID, outcome, printable(string(r.Error))); revised {
		s.history.spread(ctx, act)
	}
	return &historypb.ConcludeReply{}, nil
}

func (h *History) describe(ctx context.Context, method string) Act {
	reported := func(key string) string { return printable(cmp.Or(metadata.ValueFromIncomingContext(ctx, key)...)) }
	a := Act{Time: time.Now().UTC().Truncate(time.Microsecond), Region: h.cfg.Region, Client: reported(clientKey), Reason: reported(reasonKey)}
	a.Call = method[strings.LastIndex(method, ".")+1:] // Admin/Transfer
	a.Command = cmp.Or(reported(commandKey), a.Call)
	if id, ok := credentials.Of(ctx); ok {
		a.Name, a.Role = printable(credentials.NameOf(ctx)), cmp.Or(string(id.Role), "region "+id.Region)
	}
	// The id does not reveal the run, so no other caller can continue this act.
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", []string{cmp.Or(reported(runKey), rand.Text()), a.Region, a.Name, a.Role, a.Command, a.Reason}))
	a.ID = hex.EncodeToString(sum[:12])
	return a
}

// Note records what the cluster has done by itself. Several regions may note the same id, and do so again after a restart.
func (h *History) Note(id string, at time.Time, region, what, reason string) {
	h.store.merge([]Act{{ID: id, Revision: 1, Time: at.UTC().Truncate(time.Microsecond), Region: region, Client: "quorate", Command: what, Reason: reason, Outcome: Done}})
}
