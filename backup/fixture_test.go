package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/s2"
	"google.golang.org/grpc"

	"quorate/backup/store"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/credentials"
	"quorate/snapshot/snapshotpb"
)

const (
	clusterID = "00000000000000aa"
	secret    = "a row of the application"
)

var r1 = Writer{Cluster: "shop", Region: "r1"}

// fixture is an encrypted and signed archive in a directory, with a clock that the test sets.
type fixture struct {
	*Archive
	t     testing.TB
	dir   string
	ca    *credentials.Authority
	clock time.Time
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{t: t, dir: t.TempDir(), ca: must(credentials.NewAuthority(t.TempDir(), "shop")), clock: time.Now().UTC().Truncate(time.Second)}
	key := must(age.GenerateHybridIdentity())
	keeper := certify(t, f.ca, credentials.Identity{Region: "r1"})
	f.Archive = f.with(Keys{Recipients: []age.Recipient{key.Recipient()}, Identities: []age.Identity{key}, Certificate: keeper.Certificate, Roots: keeper.Roots})
	return f
}

func certify(t testing.TB, ca *credentials.Authority, holder credentials.Identity) *credentials.Keeper {
	return must(credentials.Open(must(ca.Issue(t.TempDir(), "holder", holder, nil, 1000*time.Hour))))
}

// with opens the same archive with other keys.
func (f *fixture) with(keys Keys) *Archive {
	a := New(must(store.Open(f.dir)), clusterID, keys)
	a.now = func() time.Time { return f.clock }
	return a
}

func (f *fixture) path(name string) string { return filepath.Join(f.dir, name) }

// entryAt is the entry that every region has in a slot: a term of commits, some of them void.
func entryAt(group paxosgroup.GroupID, slot paxosgroup.Slot) paxosgroup.Delivered {
	e := paxosgroup.Entry{Kind: paxosgroup.KindData, Term: paxosgroup.Ballot{Counter: 3, Replica: 1}, Number: uint64(slot), Region: "r1", Incarnation: 7}
	p := entry.Payload{Type: entry.TypeTransaction, Header: entry.Header{Xid: uint64(slot), CommitTime: time.Unix(int64(slot), 0)}, Body: fmt.Appendf(nil, "%s %d %d", secret, group, slot)}
	e.Payload = p.Append(nil)
	d := paxosgroup.Delivered{Slot: slot, Entry: e, Verdict: paxosgroup.Effective}
	if slot%7 == 0 {
		d.Verdict, d.Entry.Term.Counter = paxosgroup.Void, 2
	}
	return d
}

func baseAt(slot paxosgroup.Slot) paxosgroup.Base {
	return paxosgroup.Base{Slot: slot, Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1", Kind: paxosgroup.Voter}}}}
}

func runOf(group paxosgroup.GroupID, after, last paxosgroup.Slot) Run {
	run := Run{Group: group, Shard: map[paxosgroup.GroupID]string{1: "main", 2: "eu", 3: "us"}[group], Base: baseAt(after)}
	for slot := after + 1; slot <= last; slot++ {
		run.Entries = append(run.Entries, entryAt(group, slot))
	}
	return run
}

// log stores slots of main a second later.
func (f *fixture) log(after, last paxosgroup.Slot) LogObject {
	f.clock = f.clock.Add(time.Second)
	return must(f.WriteLog(f.t.Context(), r1, f.clock, []Run{runOf(MainGroup, after, last)}))
}

// image stores an image a second later.
func (f *fixture) image(slot paxosgroup.Slot) Image {
	f.clock = f.clock.Add(time.Second)
	return must(f.WriteImage(f.t.Context(), r1, &source{slot: slot}, nil))
}

// source sends an image of a schema and two parts, as a snapshot.Server does.
type source struct {
	snapshotpb.UnimplementedSnapshotServer
	slot      paxosgroup.Slot
	fetchErr  error // in the middle of the last part
	completed error
}

func contentOf(part uint32) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%s %d\n", secret, part), 50)
}

func (s *source) Open(r *snapshotpb.OpenRequest, stream grpc.ServerStreamingServer[snapshotpb.Manifest]) error {
	err := stream.Send(&snapshotpb.Manifest{
		Protocol: r.Protocol, ClusterId: r.ClusterId, Level: 2, Slot: uint64(s.slot), Base: paxosgroup.EncodeBase(baseAt(s.slot)),
		ServerVersionNum: 150004, Roles: []string{secret}, Parts: []*snapshotpb.Part{{}, {}},
	})
	<-stream.Context().Done()
	return err
}

func (s *source) Fetch(r *snapshotpb.FetchRequest, stream grpc.ServerStreamingServer[snapshotpb.Chunk]) error {
	//lint:ignore SA1019 Images are stored in S2.
	if err := stream.Send(&snapshotpb.Chunk{Codec: snapshotpb.Codec_S2, Data: s2.Encode(nil, contentOf(r.Part))}); err != nil {
		return err
	}
	if r.Part == 2 && s.fetchErr != nil {
		return s.fetchErr
	}
	return stream.Send(&snapshotpb.Chunk{Index: 1, Last: true})
}

func (s *source) Complete(context.Context, *snapshotpb.CompleteRequest) (*snapshotpb.CompleteResponse, error) {
	return &snapshotpb.CompleteResponse{}, s.completed
}

// fetchImage reads an image as snapshot.Load does, which is done with a part at its last chunk.
func fetchImage(ctx context.Context, a *Archive, img Image) (m *snapshotpb.Manifest, parts [][]byte, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	client := snapshotpb.NewSnapshotClient(a.ImageClient(img, 0))
	opened, err := client.Open(ctx, &snapshotpb.OpenRequest{Level: 2})
	if err == nil {
		m, err = opened.Recv()
	}
	if err != nil {
		return nil, nil, err
	}
	for part := range len(m.Parts) + 1 {
		stream, err := client.Fetch(ctx, &snapshotpb.FetchRequest{Part: uint32(part)})
		if err != nil {
			return nil, nil, err
		}
		var content []byte
		for last := false; !last; {
			chunk, err := stream.Recv()
			if err == io.EOF {
				err = errors.New("a part ends without its last chunk")
			}
			if err != nil {
				return nil, nil, err
			}
			content, last = append(content, chunk.Data...), chunk.Last
		}
		parts = append(parts, content)
	}
	_, err = client.Complete(ctx, &snapshotpb.CompleteRequest{})
	return m, parts, err
}

// readLog returns the entries of a log after a slot, up to its end or the first error.
func readLog(ctx context.Context, l *Log, group paxosgroup.GroupID, after paxosgroup.Slot) (all []paxosgroup.Delivered, _ error) {
	for {
		batch, err := l.Read(ctx, group, after+paxosgroup.Slot(len(all))+1, 500)
		if len(batch) == 0 {
			return all, err
		}
		all = append(all, batch...)
	}
}

// rewrite changes a stored object.
func (f *fixture) rewrite(name string, change func([]byte) []byte) {
	if err := os.WriteFile(f.path(name), change(must(os.ReadFile(f.path(name)))), 0o600); err != nil {
		f.t.Fatal(err)
	}
}

func flip(at int) func([]byte) []byte {
	return func(b []byte) []byte {
		b[(at+len(b))%len(b)] ^= 1
		return b
	}
}
