package backup

import (
	"context"
	"crypto/x509"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"quorate/backup/store"
)

// Source is an archive as a command line names it.
type Source struct {
	From              string // the store
	ClusterID         string // needed if the store has several
	IdentityFile      string
	MoreIdentityFiles []string
	CAFile            string
	Unsigned          bool
}

// AddFlags adds the flags that fill s, except those that f has already.
func (s *Source) AddFlags(f *pflag.FlagSet) {
	var own pflag.FlagSet
	own.StringVar(&s.From, "from", "", "the `store`: a directory, or s3://BUCKET/PREFIX")
	own.StringVar(&s.ClusterID, "cluster-id", "", "`id` of the cluster, if the store has the archives of several")
	s.AddIdentityFlag(&own)
	own.StringVar(&s.CAFile, "ca", "", "the CA of the cluster's certificates, a PEM `file`")
	own.BoolVar(&s.Unsigned, "unsigned", false, "accept objects without a signature, as a cluster without TLS writes them")
	f.AddFlagSet(&own)
}

// AddIdentityFlag adds --identity.
func (s *Source) AddIdentityFlag(f *pflag.FlagSet) {
	f.Func("identity", "`file` with the private key of one of backup.recipients; may be repeated", func(file string) error {
		if s.IdentityFile == "" {
			s.IdentityFile = file
		} else {
			s.MoreIdentityFiles = append(s.MoreIdentityFiles, file)
		}
		return nil
	})
}

// Open reads the keys, and finds the cluster in the store.
func (s Source) Open(ctx context.Context) (*Archive, error) {
	st, err := store.Open(s.From)
	if err != nil {
		return nil, err
	}
	keys := Keys{Unsigned: s.Unsigned}
	for _, file := range append([]string{s.IdentityFile}, s.MoreIdentityFiles...) {
		if file == "" {
			continue
		}
		identities, err := ReadIdentities(file)
		if err != nil {
			return nil, err
		}
		keys.Identities = append(keys.Identities, identities...)
	}
	if s.CAFile != "" {
		text, err := os.ReadFile(s.CAFile)
		if err != nil {
			return nil, err
		}
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("%s holds no certificate in PEM format", s.CAFile)
		}
		keys.Roots = func() *x509.CertPool { return roots }
	} else if !s.Unsigned {
		return nil, ErrNoRoots
	}
	ids, err := Clusters(ctx, st)
	switch {
	case err != nil:
		return nil, err
	case len(ids) == 0:
		return nil, fmt.Errorf("%s holds no archive: name the store as backup.store in region.yaml does", st)
	case s.ClusterID == "" && len(ids) == 1:
		return New(st, ids[0], keys), nil
	case slices.Contains(ids, s.ClusterID):
		return New(st, s.ClusterID, keys), nil
	}
	if s.ClusterID == "" {
		if present := presentOf(ctx, st, ids, keys); present != nil {
			return present, nil
		}
	}
	for i, id := range ids {
		if head, _, err := New(st, id, keys).Head(ctx); err == nil && head != nil {
			ids[i] = fmt.Sprintf("%s (%s, last written %s)", id, head.Cluster, FormatTime(head.Written))
		}
	}
	return nil, fmt.Errorf("choose with --cluster-id among the archives in %s: %s", st, strings.Join(ids, ", "))
}
