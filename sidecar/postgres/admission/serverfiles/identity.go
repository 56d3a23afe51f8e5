package serverfiles

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
)

// Identity is the state of the server's own certificate and key. If the server cannot load these, it keeps its whole
// former TLS configuration, and with it the former CAs and lists.
type Identity struct {
	Certificate []byte    // the first of ssl_cert_file, as DER
	Fault       error     // why a reload would fail; nil: no reason is known
	Changed     time.Time // the later of both files' times
}

// Handshake is what a server shows of the TLS configuration that it has loaded.
type Handshake struct {
	Certificate []byte   // its own, as DER; nil: it offers no TLS
	Authorities [][]byte // the subjects of the CAs that it accepts
}

// ReadIdentity examines ssl_cert_file and ssl_key_file. The key does not travel over the connection: the sidecar
// compares it with the certificate only if it sees the file itself.
func ReadIdentity(ctx context.Context, conn *pgx.Conn) (id Identity, err error) {
	var certificateFile, keyFile string
	var text []byte
	var hasKey, locked bool
	err = conn.QueryRow(ctx, `SELECT `+pathOf("ssl_cert_file")+`, `+pathOf("ssl_key_file")).Scan(&certificateFile, &keyFile)
	if err != nil {
		return id, err
	}
	err = conn.QueryRow(ctx, `SELECT pg_read_binary_file($1), position('PRIVATE KEY' IN key) > 0, position('ENCRYPTED' IN key) > 0
		AND (current_setting('ssl_passphrase_command') = '' OR NOT current_setting('ssl_passphrase_command_supports_reload')::bool)
		FROM pg_read_binary_file($2) key`, certificateFile, keyFile).Scan(&text, &hasKey, &locked)
	if isFileError(err) {
		id.Fault = err
	} else if err != nil {
		return id, err
	}
	var key os.FileInfo
	for _, path := range []string{certificateFile, keyFile} {
		var changed time.Time
		if changed, key, err = changeOf(ctx, conn, path); err != nil && !isFileError(err) {
			return id, err
		}
		if changed.After(id.Changed) {
			id.Changed = changed
		}
	}
	for block, rest := pem.Decode(text); block != nil && id.Certificate == nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			id.Certificate = block.Bytes
		}
	}
	switch {
	case id.Fault != nil:
	case id.Certificate == nil || !hasKey:
		id.Fault = errors.New("ssl_cert_file or ssl_key_file is not in the PEM format")
	case locked:
		id.Fault = errors.New("ssl_key_file needs a passphrase")
	case key != nil && isExposed(key):
		id.Fault = errors.New("ssl_key_file has group or world access")
	case key != nil && isOfAnother(keyFile, text):
		id.Fault = errors.New("ssl_key_file does not belong to ssl_cert_file")
	}
	return id, nil
}

// isExposed applies PostgreSQL's rule, by which only a key that root owns may be readable for a group.
func isExposed(key os.FileInfo) bool {
	if key.Sys().(*syscall.Stat_t).Uid == 0 {
		return key.Mode().Perm()&0o037 != 0
	}
	return key.Mode().Perm()&0o077 != 0
}

// isOfAnother reports whether a key is known not to be that of a certificate. Package tls has no type for that error,
// and its other errors may only mean that it does not know the kind of key.
func isOfAnother(keyFile string, certificate []byte) bool {
	key, err := os.ReadFile(keyFile)
	if err != nil {
		return false
	}
	_, err = tls.X509KeyPair(certificate, key)
	return err != nil && strings.Contains(err.Error(), "does not match public key")
}
