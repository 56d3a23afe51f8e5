package snapshot

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/snapshot/snapshotpb"
	"quorate/test/eventually"
)

// The table is one part of 12 MB, and no connection carries more than 4 MB. So only a load that continues ever ends.
func TestLoadGoesOnAfterBreaks(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	conn := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, conn, `CREATE TABLE a (id int, b bytea)`, `INSERT INTO a SELECT g, sha512(int8send(g)) FROM generate_series(1, 180000) g`)
	want := hashes(t, conn)
	e := &exporter{connString: src.DSN(db)}
	var breaks atomic.Int32
	through := relay(t, serve(t, e, 0), func(_ []byte, sofar int64) error {
		if sofar < 4<<20 {
			return nil
		}
		breaks.Add(1)
		return io.ErrUnexpectedEOF
	})
	dest := newWritable(t, dst, "d")
	cfg := loadConfig(t, through, dst.DSN(dest))
	cfg.Receiver = "r2"
	cfg.Create = func(context.Context, Manifest) error {
		postgrestest.Exec(t, conn, "DELETE FROM public.a WHERE id % 2 = 0") // the image is older
		return nil
	}
	if _, err := Load(t.Context(), cfg); err != nil || breaks.Load() < 2 {
		t.Fatalf("after %d breaks: %v", breaks.Load(), err)
	}
	compare(t, want, hashes(t, postgrestest.Connect(t, dst, dest)))
	eventually.True(t, time.Minute, "the release of the image", func() bool { return e.released.Load() == 1 })
}

// The image is protected, so replay waits for it until its receiver is gone.
func TestDesertedImage(t *testing.T) {
	src, _ := servers(t)
	bin, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	for name, breakMax := range map[string]time.Duration{"expires": time.Millisecond, "makes room": time.Hour} {
		t.Run(name, func(t *testing.T) {
			e := &exporter{connString: src.DSN(newDatabase(t, src, "s"))}
			var holds atomic.Int32
			s, err := NewServer(ServerConfig{ClusterID: "c1", BinDir: bin, Source: e, breakMax: breakMax, HoldSchemaChanges: func() func() {
				holds.Add(1)
				return func() { holds.Add(-1) }
			}})
			if err != nil {
				t.Fatal(err)
			}
			s.protectNext.Store(true)
			request := &snapshotpb.OpenRequest{ClusterId: "c1", Protocol: protocol, Level: level, Receiver: "r2"}
			call, leave := context.WithCancel(t.Context())
			defer leave()
			opened, ended := make(chan *snapshotpb.Manifest, 1), make(chan error, 1)
			go func() {
				ended <- s.serveImage(call, request, handed[snapshotpb.Manifest]{t: t, take: func(m *snapshotpb.Manifest) { opened <- m }})
			}()
			var image uint64
			select {
			case m := <-opened:
				image = m.Image
			case err := <-ended:
				t.Fatal(err)
			}
			if holds.Load() != 1 {
				t.Fatal("the image is not protected")
			}
			leave()
			if breakMax == time.Hour {
				eventually.True(t, time.Minute, "a deserted image", func() bool {
					s.mu.Lock()
					defer s.mu.Unlock()
					return s.images[image] != nil && s.images[image].life.deserted
				})
				if holds.Load() != 0 || e.released.Load() != 0 {
					t.Errorf("%d holds on replay, %d snapshots released", holds.Load(), e.released.Load())
				}
				s.makeRoom(t.Context(), "r2")
			}
			if err := <-ended; !errors.Is(err, errGivenUp) || holds.Load() != 0 || e.released.Load() != 1 {
				t.Errorf("%v, with %d holds on replay and %d snapshots released", err, holds.Load(), e.released.Load())
			}
		})
	}
}

func TestChunksAfterABreak(t *testing.T) {
	random := make([]byte, 2*ChunkBytes)
	rand.NewChaCha8([32]byte{}).Read(random)
	text := []byte(base64.StdEncoding.EncodeToString(random))
	write := func(content []byte, skip prefix) (chunks []*snapshotpb.Chunk, size int, err error) {
		w := &chunkWriter{part: 1, zstd: true, skip: skip, send: func(c *snapshotpb.Chunk) error {
			chunks, size = append(chunks, c), size+len(c.Data)
			return nil
		}}
		if _, err = w.Write(content); err == nil {
			err = w.close(0)
		}
		return chunks, size, err
	}
	whole, size, err := write(text, prefix{})
	if err != nil || size > len(random)*11/10 {
		t.Fatalf("%d bytes in base64 take %d: %v", len(random), size, err)
	}
	var had prefix
	for n, c := range whole[:len(whole)-1] {
		had.add(c.Checksum)
		rest, _, err := write(text, had)
		if err != nil {
			t.Fatal(err)
		}
		all := append(whole[:n+1:n+1], rest...)
		got, err := io.ReadAll(&chunkReader{part: 1, recv: func() (c *snapshotpb.Chunk, _ error) {
			c, all = all[0], all[1:]
			return c, nil
		}})
		if err != nil || !bytes.Equal(got, text) {
			t.Errorf("after %d chunks: %d bytes of %d, %v", n+1, len(got), len(text), err)
		}
		for _, other := range []string{"?" + string(text[1:]), string(text[:n*ChunkBytes]), strings.ToUpper(string(text))} {
			if sent, _, err := write([]byte(other), had); !errors.Is(err, errReadAnew) || len(sent) > 0 {
				t.Errorf("after %d chunks another part is continued with %d: %v", n+1, len(sent), err)
			}
		}
	}
}
