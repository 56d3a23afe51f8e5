package sandbox

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"time"

	"quorate/deploy/jaeger"
)

func (s *Supervisor) jaegerPIDFile() string { return filepath.Join(s.dir, "jaeger.pid") }

// startJaeger runs Jaeger, its traces in memory, and returns when it answers.
func (s *Supervisor) startJaeger(ctx context.Context) error {
	if s.jaeger.running() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	ports := s.description.JaegerPorts
	cmd := s.jaegerServer.Command(jaeger.Addresses{OTLP: address(ports["otlp"]), Query: address(ports["query"]), QueryGRPC: address(ports["query_grpc"])})
	logFile := filepath.Join(s.dir, "jaeger.log")
	p, err := launch(s.spawner, cmd, logFile, s.jaegerPIDFile())
	if err != nil {
		return err
	}
	s.jaeger = p
	for {
		if url := "http://" + address(ports["query"]); answers(ctx, url+"/api/services") {
			s.jaegerHasUI.Store(jaeger.HasUI(ctx, url))
			return nil
		}
		select {
		case <-p.done:
			return fmt.Errorf("it ended: %v\n%s", p.err, logTail(logFile))
		case <-ctx.Done():
			return fmt.Errorf("it does not answer: %w\n%s", ctx.Err(), logTail(logFile))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// stopJaeger ends it at once: its traces are in memory, and asked to end it may
// wait for its clients.
func (s *Supervisor) stopJaeger() {
	s.jaeger.kill()
	_ = forget(s.jaegerPIDFile()) // what is recorded there has ended, and so would be let be
}

func answers(ctx context.Context, url string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return false
	}
	res, err := plainClient.Do(req)
	if err != nil {
		return false
	}
	res.Body.Close()
	return res.StatusCode == http.StatusOK
}
