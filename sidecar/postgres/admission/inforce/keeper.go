package inforce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/durable"
	"quorate/replication/loadedfiles"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/admission/serverfiles"
)

// Server is what a Keeper needs of this region's server.
type Server interface {
	// ForLogin is an admission.Session on the connection that answers the questions of logins.
	ForLogin(context.Context, func(context.Context, *pgx.Conn) error) error
	// LoadedAt returns when the server's main process last read its files.
	LoadedAt(context.Context) (time.Time, error)
	// Handshake begins TLS with the server. It fails if the sidecar cannot reach the server by TCP.
	Handshake(context.Context) (serverfiles.Handshake, error)
}

// Keeper has the copy of the rules.
type Keeper struct {
	server  Server
	dataDir string // empty: nothing is saved
	log     *slog.Logger
	now     atomic.Pointer[state]

	turn    chan struct{} // holds a token during a renewal, which alone uses the following fields
	record  loadedfiles.Record
	last    *serverfiles.Reading // of the previous renewal
	unsaved bool                 // the file lacks the copy
	behind  time.Time            // the reload since which the files are known to differ from the copy
}

// state is that of a Keeper after a renewal. It never changes.
type state struct {
	ruleCopy
	rules       *admission.Rules
	authorities [][]byte  // the names of the CAs, in all versions
	fault       error     // why the lines of the file were not taken
	loaded      time.Time // what the last caller of Current has passed
}

func newState(c ruleCopy, settings serverfiles.Content) *state {
	s := &state{ruleCopy: c, rules: c.rules(settings), authorities: c.authority.known.Names()}
	for _, other := range c.authority.others {
		s.authorities = append(s.authorities, other.Names()...)
	}
	return s
}

func (s *state) result() (*admission.Rules, error) {
	if len(s.lines.known) == 0 {
		return nil, &admission.UnknownError{Cause: s.fault}
	}
	return s.rules, nil
}

// NewKeeper returns a Keeper with the copy that dataDir has, if any.
func NewKeeper(server Server, dataDir string, log *slog.Logger) *Keeper {
	k := &Keeper{server: server, dataDir: dataDir, log: log, turn: make(chan struct{}, 1)}
	k.now.Store(newState(ruleCopy{}, serverfiles.Content{}))
	if dataDir == "" {
		return k
	}
	if err := k.load(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the copy of pg_hba.conf, and will make a new one", "file", filepath.Join(dataDir, admission.File), "err", err)
	}
	return k
}

// load takes the time of the last look from the copy, so that a reload which the copy lacks counts as a new one.
func (k *Keeper) load() error {
	k.record = loadedfiles.Read(k.dataDir)
	k.record.At = time.Time{}
	text, err := os.ReadFile(filepath.Join(k.dataDir, admission.File))
	if err != nil {
		return err
	}
	c, settings, compared, err := decode(text)
	if k.record.At = compared; err == nil {
		k.now.Store(newState(c, settings))
	}
	return err
}

// Unknown returns an *admission.UnknownError if the files were read, and the rules in force are still not known. It asks the server nothing.
func (k *Keeper) Unknown() error {
	now := k.now.Load()
	if now.fault == nil {
		return nil
	}
	_, err := now.result()
	return err
}

// Doubts names the files of which the server may have loaded another version than the copy has. It asks the server nothing.
func (k *Keeper) Doubts() []string { return k.now.Load().doubts() }

// Authorities returns the subjects of the CAs that the server accepts, as DER. It asks the server nothing.
func (k *Keeper) Authorities() [][]byte { return k.now.Load().authorities }

// Current returns the rules in force. loaded is what pg_conf_load_time has just returned on the connection of
// Server.ForLogin. While that stays the same, Current asks the server nothing.
func (k *Keeper) Current(ctx context.Context, loaded time.Time) (*admission.Rules, error) {
	if now := k.now.Load(); now.loaded.Equal(loaded) {
		return now.result()
	}
	return k.renew(ctx, loaded)
}

// Renew reads the files again, and returns the rules in force. Call it soon after each reload, before the next edit
// hides what was loaded.
func (k *Keeper) Renew(ctx context.Context) (*admission.Rules, error) {
	return k.renew(ctx, time.Time{})
}

func (k *Keeper) renew(ctx context.Context, loaded time.Time) (*admission.Rules, error) {
	select {
	case k.turn <- struct{}{}:
		defer func() { <-k.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	was := k.now.Load()
	forLogin := !loaded.IsZero()
	if forLogin && was.loaded.Equal(loaded) { // another login has done it
		return was.result()
	}
	l, err := k.look(ctx, was.ruleCopy)
	if err != nil {
		return nil, err
	}
	ofCA, err := k.verdictOnCA(ctx, l, was.authority)
	if err != nil {
		return nil, fmt.Errorf("find out whether the server has loaded ssl_ca_file: %w", err)
	}
	next := newState(l.advance(was.ruleCopy, ofCA), l.Content)
	next.fault, next.loaded = cmp.Or(l.HBA.Fault, errNotLoaded), cmp.Or(loaded, was.loaded)
	k.record, k.last = l.record, l.Reading
	k.now.Store(next)
	if !next.is(l.Reading) && !k.behind.Equal(l.loadedAt) {
		k.behind = l.loadedAt
		k.log.Warn("the gateway keeps its earlier rules until the server is reloaded, because pg_hba.conf, pg_ident.conf or a file for TLS has an error or is newer than the last reload")
	}
	// A login does not wait for the disk if only the time has changed. Renew follows each reload, and saves that.
	if k.unsaved || !forLogin || !reflect.DeepEqual(next.ruleCopy, was.ruleCopy) {
		k.save(next)
	}
	return next.result()
}

// look reads the files. It opens a connection for the exact time of the reload only if something depends on that.
func (k *Keeper) look(ctx context.Context, c ruleCopy) (*look, error) {
	l := &look{earlier: k.last}
	err := k.server.ForLogin(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		l.Reading, err = serverfiles.Read(ctx, conn)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read pg_hba.conf: %w", err)
	}
	if l.loadedAt = l.Loaded; !c.is(l.Reading) || l.earlier != nil && !c.is(l.earlier) || slices.ContainsFunc(l.Files(), k.isEdited) {
		if l.loadedAt, err = k.server.LoadedAt(ctx); err != nil {
			return nil, fmt.Errorf("ask when pg_hba.conf was loaded: %w", err)
		}
	}
	l.record, l.reloaded = k.record.Next(l.Begun, l.loadedAt, l.Files())
	return l, nil
}

// isEdited leaves out the file that the sidecar itself writes at each change of leader, while clients wait.
func (k *Keeper) isEdited(f loadedfiles.File) bool {
	return k.record.Digests[f.Path] != f.Digest && filepath.Base(f.Path) != "postgresql.auto.conf"
}

// save leaves the rules in force even if it fails.
func (k *Keeper) save(s *state) {
	if k.dataDir == "" {
		return
	}
	path := filepath.Join(k.dataDir, admission.File)
	text, err := encode(s.ruleCopy, s.rules.Content, k.record.At)
	if err == nil {
		err = durable.WriteBytes(path, text)
	}
	if k.unsaved = err != nil; k.unsaved {
		k.log.Warn("cannot save the copy of pg_hba.conf", "err", err)
		_ = os.Remove(path) // after a restart, an older copy would be worse than none
	}
	if err := k.record.Write(k.dataDir); err != nil {
		k.log.Debug("cannot note what the server has loaded", "err", err) // the times of the files decide then
	}
}
