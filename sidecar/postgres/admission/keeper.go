package admission

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/durable"
)

// File in data_dir has the copy of the rules.
const File = "pg_hba.json"

// Server is what a Keeper needs of this region's server.
type Server interface {
	// ForLogin is a Session on the connection that answers the questions of logins.
	ForLogin(context.Context, func(context.Context, *pgx.Conn) error) error
	// LoadedAt returns when the server's main process last read its files.
	LoadedAt(context.Context) (time.Time, error)
}

// Keeper has a copy of the rules that the server has loaded. PostgreSQL's views show only what its files say now.
type Keeper struct {
	server Server
	path   string // empty: the copy is not saved
	log    *slog.Logger

	turn    chan struct{} // holds a token during a renewal
	unsaved bool          // the file lacks the copy; used with the token
	last    *reading      // of the previous renewal; used with the token
	behind  time.Time     // the reload since which the files are known to differ from the copy; used with the token
	now     atomic.Pointer[kept]
}

// kept is the state of a Keeper, which never changes.
type kept struct {
	*Copy
	fault  error     // why the lines of the file were not taken
	loaded time.Time // what the last caller of Current has passed
}

// NewKeeper returns a Keeper with the copy that dataDir has, if any.
func NewKeeper(server Server, dataDir string, log *slog.Logger) *Keeper {
	k := &Keeper{server: server, log: log, turn: make(chan struct{}, 1)}
	saved := &Copy{}
	if dataDir != "" {
		k.path = filepath.Join(dataDir, File)
		text, err := os.ReadFile(k.path)
		if err == nil {
			err = json.Unmarshal(text, saved)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			log.Warn("cannot read the copy of pg_hba.conf, and will make a new one", "file", k.path, "err", err)
			saved = &Copy{}
		}
	}
	k.now.Store(&kept{Copy: saved})
	return k
}

// UnknownError says that the rules in force were never seen.
type UnknownError struct{ Cause error }

func (e *UnknownError) Error() string {
	return fmt.Sprintf("the sidecar does not know which pg_hba.conf the server has loaded: %v", e.Cause)
}

func (c *kept) result() (*Rules, error) {
	if len(c.Lines) == 0 {
		return nil, &UnknownError{c.fault}
	}
	return &c.Rules, nil
}

// Unknown returns an *UnknownError if the files were read, and the rules in force are still not known. It asks the server nothing.
func (k *Keeper) Unknown() error {
	now := k.now.Load()
	if now.fault == nil {
		return nil
	}
	_, err := now.result()
	return err
}

// Doubts names the files of which the server may have loaded another version than the copy has. It asks the server nothing.
func (k *Keeper) Doubts() []string { return k.now.Load().Doubts }

// Current returns the rules in force. loaded is what pg_conf_load_time has just returned on the connection of
// Server.ForLogin. While that stays the same, Current asks the server nothing.
func (k *Keeper) Current(ctx context.Context, loaded time.Time) (*Rules, error) {
	if now := k.now.Load(); now.loaded.Equal(loaded) {
		return now.result()
	}
	return k.renew(ctx, loaded)
}

// Renew reads the files again, and returns the rules in force. Call it soon after each reload, before the next edit
// hides what was loaded.
func (k *Keeper) Renew(ctx context.Context) (*Rules, error) { return k.renew(ctx, time.Time{}) }

func (k *Keeper) renew(ctx context.Context, loaded time.Time) (*Rules, error) {
	select {
	case k.turn <- struct{}{}:
		defer func() { <-k.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	was := k.now.Load()
	forLogin := !loaded.IsZero()
	if !forLogin {
		loaded = was.loaded
	} else if was.loaded.Equal(loaded) { // another login has done it
		return was.result()
	}
	var files *reading
	err := k.server.ForLogin(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		files, err = read(ctx, conn)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read pg_hba.conf: %w", err)
	}
	files.discountTouches(k.last)
	k.last = files
	next := &kept{Copy: &Copy{Rules: was.Rules, Compared: files.begun}, loaded: loaded}
	if !files.confirms(was.Copy) {
		at, err := k.server.LoadedAt(ctx)
		if err != nil {
			return nil, fmt.Errorf("ask when pg_hba.conf was loaded: %w", err)
		}
		next.Copy, next.fault = files.inForce(at, was.Copy)
		if !reflect.DeepEqual(&files.Rules, &next.Rules) && !k.behind.Equal(at) {
			k.behind = at
			k.log.Warn("the gateway keeps its earlier rules until the server is reloaded, because pg_hba.conf, pg_ident.conf, ssl_ca_file or ssl_crl_file has an error or is newer than the last reload")
		}
	}
	k.now.Store(next)
	// A login does not wait for the disk if only the time has changed. Renew follows each reload, and saves that.
	if k.unsaved || !forLogin || !reflect.DeepEqual(&next.Rules, &was.Rules) {
		k.save(next.Copy)
	}
	return next.result()
}

// save leaves the rules in force even if it fails.
func (k *Keeper) save(c *Copy) {
	text, err := json.Marshal(c)
	if err == nil && k.path != "" {
		err = durable.WriteBytes(k.path, text)
	}
	if k.unsaved = err != nil; k.unsaved {
		k.log.Warn("cannot save the copy of pg_hba.conf", "err", err)
		_ = os.Remove(k.path) // after a restart, an older copy would be worse than none
	}
}
