package credentials

import (
	"crypto/tls"
	"crypto/x509"
)

// Certificate returns the certificate in use with its key, to sign what is stored. It must not be changed.
func (k *Keeper) Certificate() *tls.Certificate { return &k.now.Load().pair }

// Roots returns the CAs in use. They must not be changed.
func (k *Keeper) Roots() *x509.CertPool { return k.now.Load().cas }

// RootsPEM returns the file from which Roots were read. It must not be changed.
func (k *Keeper) RootsPEM() []byte { return k.now.Load().texts[0] }
