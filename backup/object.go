package backup

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"quorate/backup/store"
)

const (
	magic  = "QUORATE\n"
	format = 1
	// formatDatabases is that of the manifest of an image with further databases, which earlier releases cannot restore.
	formatDatabases = 2

	headerBytesMax    = 16 << 20
	signatureBytesMax = 64 << 10
	bodyBytesMax      = 512 << 20
)

// header is the part of an object that is signed and not encrypted. Exactly one of its last five
// fields is set.
type header struct {
	ClusterID string    `json:"cluster_id"`
	Cluster   string    `json:"cluster,omitempty"`
	Region    string    `json:"region,omitempty"`
	Written   time.Time `json:"written"`
	Body      Body      `json:"body,omitzero"`
	Continues []string  `json:"continues,omitempty"` // see Archive.Continuing

	Log      *logHeader    `json:"log,omitempty"`
	Image    *imageHeader  `json:"image,omitempty"`
	Break    *Break        `json:"break,omitempty"`
	Verified *Verification `json:"verified,omitempty"`
	Parted   *Parting      `json:"parted,omitempty"`

	hash string // as in the object's name
}

// seal returns an object with a header and, unless raw is nil, a body. It fills in the header.
func (a *Archive) seal(h *header, by Writer, raw []byte) ([]byte, error) {
	h.ClusterID, h.Cluster, h.Region, h.Written = a.clusterID, by.Cluster, by.Region, a.now().UTC().Truncate(time.Microsecond)
	h.Continues = a.former
	if len(raw) > bodyBytesMax {
		return nil, fmt.Errorf("an object of %d bytes is too large", len(raw))
	}
	var body bytes.Buffer
	if raw != nil {
		w, err := a.keys.newBodyWriter(&body, logLevel)
		if err != nil {
			return nil, err
		}
		if _, err := w.Write(raw); err != nil {
			return nil, err
		}
		if h.Body, err = w.finish(); err != nil {
			return nil, err
		}
	}
	text, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	if len(text) > headerBytesMax {
		return nil, fmt.Errorf("a header of %d bytes is too large", len(text))
	}
	object := appendField(binary.BigEndian.AppendUint16([]byte(magic), h.format()), text)
	h.hash = nameHash(object)
	signed, err := a.keys.sign(object)
	if err != nil {
		return nil, err
	}
	object = appendField(object, signed)
	sum := sha256.Sum256(object)
	return append(append(object, sum[:]...), body.Bytes()...), nil
}

// sealReadable is seal for an object that is to be stored: it fails unless a reader accepts the header.
func (a *Archive) sealReadable(h *header, by Writer, raw []byte) ([]byte, error) {
	object, err := a.seal(h, by, raw)
	if err != nil {
		return nil, err
	}
	reader := *a
	reader.keys.Former = nil // a restore does not trust them
	if _, err := reader.readHeader(bytes.NewReader(object)); errors.Is(err, ErrForeign) {
		return nil, fmt.Errorf("no restore would accept the signature of region %s, so renew its certificate, or set its clock: %s",
			by.Region, strings.TrimPrefix(err.Error(), ErrForeign.Error()+": "))
	} else if err != nil {
		return nil, fmt.Errorf("no restore would accept the object: %v", err)
	}
	return object, nil
}

func appendField(dst, field []byte) []byte {
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(field))), field...)
}

func nameHash(message []byte) string {
	sum := sha256.Sum256(message)
	return hex.EncodeToString(sum[:8])
}

// put stores a sealed object whose name has its hash: if the name is taken, then by an
// earlier attempt of the store's client.
func (a *Archive) put(ctx context.Context, name string, object []byte) error {
	if err := a.store.Put(ctx, name, bytes.NewReader(object)); err != nil && !errors.Is(err, store.ErrExists) {
		return err
	}
	return nil
}

// readHeader reads an object up to its body, and checks who wrote it.
func (a *Archive) readHeader(r io.Reader) (*header, error) {
	var read bytes.Buffer
	take := func(n int64) ([]byte, error) { // grows with what arrives, not with what a length claims
		from := read.Len()
		if _, err := io.CopyN(&read, r, n); err == io.EOF {
			return nil, damaged("it ends within its header")
		} else if err != nil {
			return nil, err
		}
		return read.Bytes()[from:], nil
	}
	field := func(limit uint32) ([]byte, error) {
		length, err := take(4)
		if err != nil {
			return nil, err
		}
		if n := binary.BigEndian.Uint32(length); n <= limit {
			return take(int64(n))
		}
		return nil, damaged("a length in its header is too large")
	}
	start, err := take(int64(len(magic)) + 2)
	if err != nil {
		return nil, err
	}
	if string(start[:len(magic)]) != magic {
		return nil, damaged("it does not begin like an object of a backup")
	}
	text, err := field(headerBytesMax)
	if err != nil {
		return nil, err
	}
	message := read.Bytes()
	signed, err := field(signatureBytesMax)
	if err != nil {
		return nil, err
	}
	want := sha256.Sum256(read.Bytes())
	if sum, err := take(sha256.Size); err != nil {
		return nil, err
	} else if !bytes.Equal(sum, want[:]) {
		return nil, damaged("the checksum of its header does not match")
	}
	// Later formats keep the frame up to here, so that they are told from damage.
	if f := binary.BigEndian.Uint16(start[len(magic):]); f != format && f != formatDatabases {
		return nil, ErrFormat
	}
	h := &header{hash: nameHash(message)}
	if err := json.Unmarshal(text, h); err != nil {
		return nil, damaged("its header: %v", err)
	}
	if h.ClusterID != a.clusterID {
		return nil, fmt.Errorf("%w, but by cluster %q", ErrForeign, h.ClusterID)
	}
	// An operator records a verification, and has no certificate of a region. It affects no restore.
	if h.Verified != nil && h.Log == nil && h.Image == nil && h.Break == nil && h.Parted == nil {
		return h, nil
	}
	return h, a.keys.check(h, message, signed)
}

// open returns the header of an object, and the rest of it.
func (a *Archive) open(ctx context.Context, name string) (*header, io.ReadCloser, error) {
	content, err := a.store.Get(ctx, name)
	if err != nil {
		return nil, nil, err
	}
	r := bufio.NewReader(content)
	h, err := a.readHeader(r)
	if err != nil {
		content.Close()
		return nil, nil, err
	}
	return h, struct {
		io.Reader
		io.Closer
	}{r, content}, nil
}

// header returns only the header of an object.
func (a *Archive) header(ctx context.Context, name string) (*header, error) {
	h, rest, err := a.open(ctx, name)
	if err == nil {
		rest.Close()
	}
	return h, err
}

// bodyBytesUsual is how much memory is taken on the word of a header.
const bodyBytesUsual = 32 << 20

// read returns the content of the object with a known header. Without decode it only checks the
// body's checksum, which needs no key.
func (a *Archive) read(ctx context.Context, name, hash string, decode bool) ([]byte, error) {
	h, rest, err := a.open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer rest.Close()
	switch {
	case h.hash != hash:
		return nil, damaged("it was replaced while it was in use")
	case h.Body.RawBytes > bodyBytesMax:
		return nil, damaged("its body is too large")
	case !decode || h.Body == Body{}:
		return nil, h.Body.check(rest)
	}
	r, err := a.keys.newBodyReader(rest, h.Body)
	if err != nil {
		return nil, err
	}
	defer r.close()
	content := bytes.NewBuffer(make([]byte, 0, min(max(h.Body.RawBytes, 0), bodyBytesUsual)+bytes.MinRead))
	if _, err := content.ReadFrom(r); err != nil {
		return nil, err
	}
	return content.Bytes(), nil
}

// format returns the oldest one that can hold an object.
func (h *header) format() uint16 {
	if h.Image != nil && h.Image.Further > 0 {
		return formatDatabases
	}
	return format
}
