package credentials

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"
)

const (
	// firstByteWait is how long a connection may say nothing before it is known whether
	// it speaks TLS.
	firstByteWait = 10 * time.Second
	// undecidedMax is how many such connections there may be; more wait to be accepted.
	undecidedMax = 256
	acceptPause  = 50 * time.Millisecond // after an error
)

// Listener returns l for servers of net/http: its connections speak TLS with clients that
// pass check. With plainToo it also has those that speak no TLS, as they are.
func (k *Keeper) Listener(l net.Listener, check Check, plainToo bool, log *slog.Logger) net.Listener {
	config := k.Server(check)
	verify, refused := config.VerifyConnection, &refusals{log: log}
	config.VerifyConnection = func(state tls.ConnectionState) error {
		err := verify(state)
		if err != nil {
			refused.tell(slog.String("at", l.Addr().String()), err)
		}
		return err
	}
	if !plainToo {
		return tls.NewListener(l, config)
	}
	e := &eitherListener{Listener: l, config: config, decided: make(chan net.Conn), closed: make(chan struct{}), failed: make(chan error, 1)}
	e.running.Go(e.accept)
	return e
}

// eitherListener finds out what each connection speaks.
type eitherListener struct {
	net.Listener
	config  *tls.Config
	decided chan net.Conn
	failed  chan error // holds why accept ended

	running sync.WaitGroup
	closing sync.Once
	closed  chan struct{}
}

func (e *eitherListener) accept() {
	undecided := make(chan struct{}, undecidedMax)
	for {
		conn, err := e.Listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			e.failed <- err
			return
		}
		if err != nil { // too many open files, say: the next may succeed
			time.Sleep(acceptPause)
			continue
		}
		undecided <- struct{}{}
		e.running.Go(func() {
			defer func() { <-undecided }()
			e.decide(conn)
		})
	}
}

func (e *eitherListener) decide(raw net.Conn) {
	stop := make(chan struct{})
	defer close(stop)
	e.running.Go(func() { // so that Close need not wait for who says nothing
		select {
		case <-e.closed:
			_ = raw.SetReadDeadline(time.Now())
		case <-stop:
		}
	})
	_ = raw.SetReadDeadline(time.Now().Add(firstByteWait))
	conn, encrypted, err := peek(raw)
	if err != nil {
		raw.Close()
		return
	}
	_ = raw.SetReadDeadline(time.Time{})
	if encrypted {
		conn = tls.Server(conn, e.config)
	}
	select {
	case e.decided <- conn:
	case <-e.closed:
		raw.Close()
	}
}

// Accept implements net.Listener.
func (e *eitherListener) Accept() (net.Conn, error) {
	select {
	case conn := <-e.decided:
		return conn, nil
	case err := <-e.failed:
		e.failed <- err // for the next call
		return nil, err
	}
}

// Close implements net.Listener.
func (e *eitherListener) Close() error {
	err := e.Listener.Close()
	e.closing.Do(func() { close(e.closed) })
	e.running.Wait()
	return err
}
