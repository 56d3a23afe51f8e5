package pgwire

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestParsePacket(t *testing.T) {
	const v30, v32, v39999 = "\x00\x03\x00\x00", "\x00\x03\x00\x02", "\x00\x03\x27\x0f"
	for _, tc := range []struct {
		name, packet string
		want         Packet
		wrong        bool
	}{
		{name: "parameters", packet: v30 + "user\x00me\x00options\x00-c a=b\x00\x00", want: Packet{Code: 3 << 16, Parameters: map[string]string{"user": "me", "options": "-c a=b"}}},
		{name: "no parameters", packet: v30 + "\x00", want: Packet{Code: 3 << 16}},
		{name: "the last of two counts", packet: v30 + "user\x00me\x00user\x00you\x00\x00", want: Packet{Code: 3 << 16, Parameters: map[string]string{"user": "you"}}},
		{name: "an empty value", packet: v32 + "user\x00\x00\x00", want: Packet{Code: 3<<16 | 2, Parameters: map[string]string{"user": ""}}},
		{name: "options of the protocol", packet: v39999 + "_pq_.x\x00on\x00user\x00me\x00\x00",
			want: Packet{Code: 3<<16 | 9999, Parameters: map[string]string{"user": "me"}, Options: []string{"_pq_.x"}}},
		{name: "protocol 2", packet: "\x00\x02\x00\x00whatever", want: Packet{Code: 2 << 16}},
		{name: "cancel", packet: "\x04\xd2\x16\x2e\x00\x00\x00\x07key!", want: Packet{Code: CodeCancel, Cancel: CancelKey{7, "key!"}}},
		{name: "cancel without a key", packet: "\x04\xd2\x16\x2e\x00\x00\x00\x07", wrong: true},
		{name: "cancel with a key that is too long", packet: "\x04\xd2\x16\x2e\x00\x00\x00\x07" + strings.Repeat("k", 257), wrong: true},
		{name: "TLS", packet: "\x04\xd2\x16\x2f", want: Packet{Code: CodeSSL}},
		{name: "TLS and more", packet: "\x04\xd2\x16\x2f\x00", wrong: true},
		{name: "empty", packet: "", wrong: true},
		{name: "no terminator", packet: v30 + "user\x00me\x00", wrong: true},
		{name: "bytes after the terminator", packet: v30 + "user\x00me\x00\x00x", wrong: true},
		{name: "a name without its end", packet: v30 + "user", wrong: true},
		{name: "a name without a value", packet: v30 + "user\x00me", wrong: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := parsePacket([]byte(tc.packet))
			if tc.wrong {
				if !errors.Is(err, ErrPacket) {
					t.Errorf("got %+v, %v", got, err)
				}
				return
			}
			if err != nil || got.Code != tc.want.Code || got.Cancel != tc.want.Cancel || !maps.Equal(got.Parameters, tc.want.Parameters) || !slices.Equal(got.Options, tc.want.Options) {
				t.Errorf("got %+v, %v, want %+v", got, err, tc.want)
			}
		})
	}
}

// What strangers send first is bounded by its length alone.
func FuzzReadPacket(f *testing.F) {
	for _, seed := range []string{
		"\x00\x00\x00\x08\x04\xd2\x16\x2f", "\x00\x00\x00\x08\x04\xd2\x16\x30", "\x00\x00\x00\x10\x04\xd2\x16\x2e\x00\x00\x00\x07key!",
		"\x00\x00\x00\x11\x00\x03\x00\x00user\x00me\x00\x00", "\x00\x00\x27\x10\x00\x03\x00\x00", "\xff\xff\xff\xff", "GET / HTTP/1.1\r\n", "\x16\x03\x01",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		p, err := ReadPacket(r, nil)
		if read := len(b) - r.Len(); read > packetMax {
			t.Fatalf("read %d bytes", read)
		}
		if err != nil {
			return
		}
		size := 0
		for name, value := range p.Parameters {
			size += len(name) + len(value)
		}
		if size > packetMax || len(p.Cancel.Secret) > cancelKeyBytes {
			t.Fatalf("a packet of %d bytes became %d", len(b), size)
		}
	})
}
