package peer

import (
	"fmt"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"quorate/paxosgroup"
	"quorate/paxosgroup/paxospb"
)

// codecName is the content-subtype of streams in this codec: protobuf, but
// encoded from and into the core's own types without copying payloads.
const codecName = "quorate-proto"

func init() { encoding.RegisterCodecV2(codec{}) }

type codec struct{}

func (codec) Name() string { return codecName }

func (codec) Marshal(v any) (mem.BufferSlice, error) {
	switch v := v.(type) {
	case *frame:
		return v.marshal(), nil
	case proto.Message:
		b, err := proto.Marshal(v)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	return nil, fmt.Errorf("codec %s: cannot encode %T", codecName, v)
}

func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	switch v := v.(type) {
	case *frame:
		// gRPC takes its buffers back, so this is the only copy on the receiving side.
		return v.unmarshal(data.Materialize())
	case proto.Message:
		return proto.Unmarshal(data.Materialize(), v)
	}
	return fmt.Errorf("codec %s: cannot decode %T", codecName, v)
}

// frame is paxospb.Frame in the core's types.
type frame struct {
	hello    *paxospb.Hello
	messages []GroupMessage
	entries  []*encodedEntries // for each message, nil if it is encoded separately; may be shorter
	flushed  uint64
	disks    []Disk
	track    *tracker // of the connection that the frame is for; may be nil
}

// encodedEntries are the entries of Accepts for several peers. The first sender encodes
// them for all.
type encodedEntries struct {
	entries []paxosgroup.SlotEntry
	once    sync.Once
	size    int
	buffers mem.BufferSlice // never released: left to the garbage collector
}

func (n *encodedEntries) encode() {
	n.once.Do(func() {
		sizes := make([]int, len(n.entries))
		own := 0
		for i := range n.entries {
			entry := sizeEntry(&n.entries[i].Entry)
			sizes[i] = sizeUint(uint64(n.entries[i].Slot)) + sizeBytes(entry)
			n.size += sizeBytes(sizes[i])
			own += sizeBytes(sizes[i])
			if p := n.entries[i].Entry.Payload; len(p) >= sharedBytesMin {
				own -= len(p)
			}
		}
		e := encoder{b: make([]byte, 0, own), share: true}
		for i := range n.entries {
			e.slotEntry(&n.entries[i], sizes[i])
		}
		e.flush()
		n.buffers = e.done
	})
}

// tracker counts the frames of one connection that gRPC has not written yet. It is
// notified when a frame's last buffer is released. Until then at most these frames use
// gRPC's quota of unwritten bytes.
type tracker struct {
	unwritten atomic.Int64
}

// Buffers of frames, for reuse. gRPC's own pool has no size between 32 KiB and 1 MiB,
// and clears buffers each time.
var smallBuffers, largeBuffers sync.Pool

// Get implements mem.BufferPool. The returned buffer may contain anything.
func (t *tracker) Get(size int) *[]byte {
	pool, room := &smallBuffers, smallBufferBytes
	if size > room {
		pool, room = &largeBuffers, max(size, copiedBytesMax)
	}
	if b, _ := pool.Get().(*[]byte); b != nil && cap(*b) >= size {
		*b = (*b)[:size]
		return b
	}
	b := make([]byte, size, room)
	return &b
}

// Put implements mem.BufferPool.
func (t *tracker) Put(b *[]byte) {
	t.unwritten.Add(-1)
	switch cap(*b) {
	case smallBufferBytes:
		smallBuffers.Put(b)
	case copiedBytesMax:
		largeBuffers.Put(b)
	}
}

// last returns a buffer whose release is reported to the tracker.
func (t *tracker) last(b *[]byte) mem.Buffer {
	t.unwritten.Add(1)
	return mem.NewBuffer(b, t)
}

const (
	smallBufferBytes = 4 << 10  // gRPC does not release buffers smaller than 1 KiB
	copiedBytesMax   = 64 << 10 // a frame up to this size is one buffer; a larger one refers to large payloads
	tailBytes        = 64       // of a larger frame, copied so that its release is noticed
)

// Field numbers of paxospb.
const (
	frameHello    = 1
	frameMessages = 2
	frameFlushed  = 3
	frameDisks    = 4

	diskNumber  = 1
	diskFlushed = 2

	messageGroup    = 1
	messageKind     = 2
	messageFrom     = 3
	messageTo       = 4
	messageBallot   = 5
	messageSlot     = 6
	messageChosen   = 7
	messageApplied  = 8
	messageSentAt   = 9
	messageGranted  = 10
	messageTransfer = 11
	messageReleased = 12
	messageSlots    = 13
	messageAccepted = 14
	messageEntries  = 15

	messageShared     = 16
	messageLife       = 17
	messageGeneration = 18
	messageID         = 19
	messageBytesMax   = 20
	messageReason     = 21
	messageLease      = 22
	messageLacks      = 23
	messageOverdue    = 24

	ballotCounter = 1
	ballotReplica = 2

	entryKind        = 1
	entryTerm        = 2
	entryNumber      = 3
	entryRegion      = 4
	entryIncarnation = 5
	entryPayload     = 6

	slotEntrySlot  = 1
	slotEntryEntry = 2

	acceptedSlot   = 1
	acceptedBallot = 2
	acceptedEntry  = 3
)
