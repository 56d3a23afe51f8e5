package backup

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"quorate/replication/durable"
)

// FormerCAsFile is the name of the file of FormerCAs.
const FormerCAsFile = "backup-ca.crt"

// FormerCAs are all CAs that a region has trusted. Backups outlive their CA, and the archiver must
// know them as the cluster's own. They are not for running what an archive holds: a CA may have been
// replaced because a key was stolen.
type FormerCAs struct {
	file string

	mu   sync.Mutex
	text []byte
	pool *x509.CertPool
}

// NewFormerCAs returns those that are kept in a directory. Pool returns none before the first Add.
func NewFormerCAs(dir string) *FormerCAs {
	return &FormerCAs{file: filepath.Join(dir, FormerCAsFile), pool: x509.NewCertPool()}
}

// Add reads the file, which an operator may have extended, and adds certificates in PEM format to it.
func (f *FormerCAs) Add(certificates []byte) error {
	kept, err := os.ReadFile(f.file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	all := kept
	for block, rest := pem.Decode(certificates); block != nil; block, rest = pem.Decode(rest) {
		if text := pem.EncodeToMemory(block); block.Type == "CERTIFICATE" && !bytes.Contains(all, text) {
			all = append(append(all, '\n'), text...)
		}
	}
	f.use(all)
	if len(all) == len(kept) {
		return nil
	}
	return durable.WriteFile(f.file, func(w io.Writer) error {
		_, err := w.Write(all)
		return err
	})
}

func (f *FormerCAs) use(text []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !bytes.Equal(text, f.text) {
		f.text, f.pool = text, x509.NewCertPool()
		f.pool.AppendCertsFromPEM(text)
	}
}

// Pool returns the CAs. They must not be changed.
func (f *FormerCAs) Pool() *x509.CertPool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.pool
}

// Knowing returns the archive that also accepts signatures under former CAs.
func (a *Archive) Knowing(former *FormerCAs) *Archive {
	knowing := *a
	knowing.keys.Former = former.Pool
	return &knowing
}
