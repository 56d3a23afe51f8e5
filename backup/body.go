package backup

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
)

const (
	// The log is small beside an image, which competes with replay for processors.
	logLevel   = zstd.SpeedDefault
	imageLevel = zstd.SpeedFastest

	windowBytes    = 1 << 20
	windowBytesMax = 64 << 20
)

// Body describes the body of an object, or a part of an image.
type Body struct {
	Bytes     int64  `json:"bytes"`  // as stored
	SHA256    string `json:"sha256"` // of these
	RawBytes  int64  `json:"raw_bytes"`
	Encrypted bool   `json:"encrypted,omitempty"`
}

// digest counts and hashes what is written to it.
type digest struct {
	hash  hash.Hash
	bytes int64
}

func newDigest() *digest { return &digest{hash: sha256.New()} }

func (d *digest) Write(p []byte) (int, error) {
	d.bytes += int64(len(p))
	return d.hash.Write(p)
}

func (d *digest) String() string { return hex.EncodeToString(d.hash.Sum(nil)) }

// check reads a stored body to its end, and compares it with b.
func (b Body) check(stored io.Reader) error { return b.checkRest(newDigest(), stored) }

func (b Body) checkRest(d *digest, rest io.Reader) error {
	if _, err := io.Copy(d, io.LimitReader(rest, b.Bytes+1-d.bytes)); err != nil {
		return err
	}
	switch {
	case d.bytes != b.Bytes:
		return damaged("its content is not of the %d bytes that were written", b.Bytes)
	case b.Bytes > 0 && d.String() != b.SHA256:
		return damaged("the checksum of its content does not match")
	}
	return nil
}

// bodyWriter compresses, encrypts and hashes.
type bodyWriter struct {
	compressor *zstd.Encoder
	encryptor  io.WriteCloser // nil: in the clear
	stored     *digest
	rawBytes   int64
}

func (k Keys) newBodyWriter(to io.Writer, level zstd.EncoderLevel) (w *bodyWriter, err error) {
	w = &bodyWriter{stored: newDigest()}
	to = io.MultiWriter(to, w.stored)
	if len(k.Recipients) > 0 {
		if w.encryptor, err = age.Encrypt(to, k.Recipients...); err != nil {
			return nil, fmt.Errorf("encrypt for backup.recipients: %w", err)
		}
		to = w.encryptor
	}
	w.compressor, err = zstd.NewWriter(to, zstd.WithEncoderLevel(level), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(windowBytes), zstd.WithEncoderCRC(false),
		zstd.WithAllLitEntropyCompression(true)) // or the fastest level would leave base64 and hexadecimal text as they are
	return w, err
}

func (w *bodyWriter) Write(p []byte) (int, error) {
	w.rawBytes += int64(len(p))
	return w.compressor.Write(p)
}

func (w *bodyWriter) finish() (Body, error) {
	err := w.compressor.Close()
	if err == nil && w.encryptor != nil {
		err = w.encryptor.Close()
	}
	return Body{Bytes: w.stored.bytes, SHA256: w.stored.String(), RawBytes: w.rawBytes, Encrypted: w.encryptor != nil}, err
}

// bodyReader is the reverse. It returns io.EOF only after it has compared the checksum.
type bodyReader struct {
	want     Body
	stored   io.Reader
	seen     *digest
	failed   error // of the store
	raw      *zstd.Decoder
	rawBytes int64
}

// readerFunc is an io.Reader.
type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

func (k Keys) newBodyReader(stored io.Reader, want Body) (r *bodyReader, err error) {
	r = &bodyReader{want: want, stored: stored, seen: newDigest()}
	var from io.Reader = bufio.NewReaderSize(readerFunc(r.readStored), int(min(max(want.Bytes, 0), 256<<10)))
	if want.Encrypted {
		if len(k.Identities) == 0 {
			return nil, ErrNoIdentity
		}
		if from, err = age.Decrypt(from, k.Identities...); err != nil {
			return nil, r.explain(err)
		}
	}
	r.raw, err = zstd.NewReader(from, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(windowBytesMax))
	return r, err
}

func (r *bodyReader) readStored(p []byte) (int, error) {
	n, err := r.stored.Read(p)
	r.seen.Write(p[:n])
	if err != nil && err != io.EOF {
		r.failed = err
	}
	return n, err
}

// explain finds out why decoding has ended: a store that failed, damage, or the wrong key.
func (r *bodyReader) explain(err error) error {
	if r.failed != nil {
		return r.failed
	}
	if err := r.want.checkRest(r.seen, r.stored); err != nil {
		return err
	}
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return fmt.Errorf("%w; the given key is not one of them", ErrNoIdentity)
	}
	if err != io.EOF || r.rawBytes != r.want.RawBytes {
		return damaged("its content cannot be decoded")
	}
	return io.EOF
}

func (r *bodyReader) Read(p []byte) (int, error) {
	n, err := r.raw.Read(p)
	if r.rawBytes += int64(n); r.rawBytes > r.want.RawBytes {
		return 0, damaged("its content is longer than its header says")
	}
	if err != nil {
		err = r.explain(err)
	}
	return n, err
}

func (r *bodyReader) close() { r.raw.Close() }
