package inforce

import (
	"bytes"
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/admission/serverfiles"
	"quorate/sidecar/postgres/clientcert"
)

// verdictOnCA says whether the server has loaded the CAs and lists of its files. A reload of TLS fails as a whole, for
// example because of the server's own key, and no view shows that. A handshake shows the names of the loaded CAs. Where
// these have not changed, as with a new list, the server's certificate and key have to tell.
func (k *Keeper) verdictOnCA(ctx context.Context, l *look, before versions[clientcert.Authority]) (verdict, error) {
	if is := l.verdictOn(l.CA); is != taken || before.is(l.Authority) || !l.TLS {
		return is, nil
	}
	shown, unreached := k.server.Handshake(ctx)
	if ctx.Err() != nil {
		return kept, ctx.Err()
	}
	if unreached == nil {
		isNew, isFormer := clientcert.SameNames(shown.Authorities, l.Authority.Names()), clientcert.SameNames(shown.Authorities, before.known.Names())
		switch {
		case isNew && !isFormer:
			return taken, nil
		case isFormer && !isNew:
			return kept, nil
		case !isNew:
			return unknown, nil
		}
	}
	var id serverfiles.Identity
	err := k.server.ForLogin(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		id, err = serverfiles.ReadIdentity(ctx, conn)
		return err
	})
	switch {
	case err != nil:
		return kept, err
	case id.Changed.After(l.loadedAt):
		return unknown, nil
	case id.Fault != nil && !l.isOfStart() || unreached == nil && !bytes.Equal(shown.Certificate, id.Certificate):
		return kept, nil
	}
	return taken, nil
}

// isOfStart reports whether the server has read its files at its start, and not since. It does not start with a TLS
// configuration that it cannot load, and asks for a passphrase then.
func (l *look) isOfStart() bool { return !l.loadedAt.After(l.Started) }
