package cluster

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/sidecar/host/credentials"
)

// Strangers open thousands of connections to the leader's ports. They say nothing, stop in
// the middle of a handshake, send it byte by byte, or send garbage. Meanwhile the leader
// keeps its lease, every commit succeeds, and its sidecar needs little memory.
func TestStrangersOnEveryPort(t *testing.T) {
	c := Start(t, Options{Regions: 3, Feed: true})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id int PRIMARY KEY)")
	r, term := c.Region(leader), c.replica(leader).BallotCounter

	const record = "\x16\x03\x01\x40\x00" // announces 16 KiB of handshake
	strangers := []struct {
		says  string
		count int
	}{{"", 2000}, {record, 500}, {"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\x00\x00\x00\x00\x00\x00", 100}, {"GET / HTTP/1.1\r\nX: ", 100}}
	var open []net.Conn
	defer func() {
		for _, conn := range open {
			conn.Close()
		}
	}()
	commits, n := c.Connect(leader), 0
	commit := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		n++
		if _, err := commits.Exec(ctx, "INSERT INTO t VALUES ($1)", n); err != nil {
			t.Fatalf("commit %d: %v", n, err)
		}
	}
	for _, port := range []string{"peer", "admin", "probes", "nats", "gateway"} {
		address := r.Addresses[port]
		if address == "" {
			t.Fatalf("the sandbox names no address for %s: %v", port, r.Addresses)
		}
		for _, s := range strangers {
			for i := range s.count {
				conn, err := net.Dial("tcp", address)
				if err != nil {
					t.Fatalf("%s, connection %d: %v", port, len(open), err)
				}
				open = append(open, conn)
				_, _ = conn.Write([]byte(s.says)) // an error means that it was closed already
				if i%100 == 0 {
					commit()
				}
			}
		}
	}
	var slow sync.WaitGroup
	for _, conn := range open[:100] {
		slow.Go(func() {
			for _, b := range []byte(record) {
				if _, err := conn.Write([]byte{b}); err != nil {
					return
				}
				time.Sleep(200 * time.Millisecond)
			}
		})
	}
	for range 50 {
		commit()
	}
	slow.Wait()
	refuseHugeMessage(t, c, r)
	client, err := pgx.Connect(t.Context(), c.desc.GatewayDSN())
	if err != nil {
		t.Errorf("a client of the gateway beside them: %v", err)
	} else if err := client.Close(t.Context()); err != nil {
		t.Error(err)
	}

	if now := c.replica(leader); !now.Writable || now.BallotCounter != term {
		t.Errorf("the leader lost its lease: writable %v, ballot %d, want %d", now.Writable, now.BallotCounter, term)
	}
	const residentMax = 320 << 20
	if got := resident(t, r.SidecarPID); got > residentMax {
		t.Errorf("%d connections took the sidecar to %d MiB", len(open), got>>20)
	} else {
		t.Logf("%d connections, %d commits, %d MiB", len(open), n, got>>20)
	}
	c.AwaitEqual()
}

// refuseHugeMessage announces a gRPC message of 4 GiB, as someone with a certificate.
func refuseHugeMessage(t *testing.T, c *Cluster, r sandbox.RegionStatus) {
	t.Helper()
	dir := sandbox.CertificateDir(c.Dir)
	keeper, err := credentials.Open(credentials.Files{
		CA: filepath.Join(dir, "ca.crt"), Cert: filepath.Join(dir, "paxosctl.crt"), Key: filepath.Join(dir, "paxosctl.key")})
	if err != nil {
		t.Fatal(err)
	}
	client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: keeper.Client(credentials.AnyRegion), ForceAttemptHTTP2: true}}
	defer client.CloseIdleConnections()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+r.Addresses["admin"]+"/quorate.admin.v1.Admin/Status",
		bytes.NewReader([]byte("\x00\xff\xff\xff\xffbegins")))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/grpc")
	request.Header.Set("TE", "trailers")
	response, err := client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	_, err = response.Body.Read(make([]byte, 1)) // the trailer comes after the body
	const resourceExhausted = "8"
	if status := response.Header.Get("Grpc-Status") + response.Trailer.Get("Grpc-Status"); status != resourceExhausted {
		t.Errorf("a message of 4 GiB: got status %q (%v), want %s", status, errors.Join(err), resourceExhausted)
	}
}
