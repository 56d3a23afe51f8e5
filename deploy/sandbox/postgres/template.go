package postgres

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"os/exec"
	"path/filepath"
)

// initdbArgs are what every data directory of a sandbox is made with.
var initdbArgs = []string{"-U", "postgres", "--auth=trust", "-E", "UTF8", "--locale=C.UTF-8", "--no-instructions", "-N"}

// A recipe says how a template is made: by initdb, and then by steps while no server runs.
type recipe struct {
	initdb []string
	steps  []step
}

// A step either runs statements, one in each line, or moves the counter of transaction ids.
type step struct {
	database, sql string
	xid           uint64
}

func (s *Server) recipe() recipe {
	if s.Wear != nil {
		return s.Wear.recipe()
	}
	return recipe{initdb: initdbArgs}
}

func (s *Server) follow(ctx context.Context, r recipe) error {
	if err := s.Run(ctx, "initdb", append([]string{"-D", s.DataDir()}, r.initdb...)...); err != nil {
		return s.Wear.explain(err)
	}
	for _, st := range r.steps {
		var err error
		if st.xid != 0 {
			err = s.setXid(ctx, st.xid)
		} else {
			err = s.run(ctx, st.sql+"\n", "postgres", "--single", "-F", "-c", "exit_on_error=on", "-D", s.DataDir(), st.database)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// makeDataDir makes the data directory: by initdb the first time on a machine, and as a
// copy of that afterwards, which takes a fifth of the time.
func (s *Server) makeDataDir(ctx context.Context) error {
	kept, err := s.template()
	if err == nil {
		if err := s.fromTemplate(ctx, kept); err == nil {
			return nil
		}
		if err := os.RemoveAll(s.DataDir()); err != nil {
			return err
		}
	}
	if err := s.follow(ctx, s.recipe()); err != nil {
		return err
	}
	if kept != "" {
		s.keep(ctx, kept)
	}
	if s.Wear == nil {
		return nil
	}
	return s.resetWAL(ctx)
}

// keep saves the data directory as a template. If that fails, it costs time only.
func (s *Server) keep(ctx context.Context, kept string) {
	part, err := os.MkdirTemp(filepath.Dir(kept), filepath.Base(kept)+".*")
	if err != nil {
		return
	}
	defer os.RemoveAll(part)
	data := filepath.Join(part, "data")
	if copyTree(ctx, s.DataDir(), data) != nil {
		return
	}
	// The WAL is two fifths of the bytes, and each copy begins a new one anyway.
	segments, _ := filepath.Glob(filepath.Join(data, "pg_wal", "0*"))
	for _, segment := range segments {
		_ = os.Remove(segment)
	}
	_ = os.Rename(data, kept)
}

// templates is the directory that holds such copies.
func templates() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	return filepath.Join(cache, "quorate"), nil
}

// RemoveTemplates deletes the copies, and nothing else that is cached there. The next server
// is made by initdb again.
func RemoveTemplates() error {
	cache, err := templates()
	if err != nil {
		return nil // where there is no such directory, nothing was kept
	}
	kept, _ := filepath.Glob(filepath.Join(cache, "initdb-????????????????"))
	var errs []error
	for _, dir := range kept {
		// Under another name first: who copies it now fails at once, instead of missing files.
		gone := dir + ".removed"
		if err := os.Rename(dir, gone); err == nil {
			errs = append(errs, os.RemoveAll(gone))
		}
	}
	_ = os.Remove(cache) // if it is empty
	return errors.Join(errs...)
}

// template returns where the copy is kept that this server's programs have made.
func (s *Server) template() (string, error) {
	cache, err := templates()
	if err != nil {
		return "", err
	}
	version, err := exec.Command(filepath.Join(s.BinDir, "initdb"), "--version").Output()
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", err
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s %#v", s.BinDir, version, s.recipe()))
	return filepath.Join(cache, "initdb-"+hex.EncodeToString(sum[:8])), nil
}

func (s *Server) fromTemplate(ctx context.Context, kept string) error {
	if _, err := os.Stat(filepath.Join(kept, "global", "pg_control")); err != nil {
		return err
	}
	if err := copyTree(ctx, kept, s.DataDir()); err != nil {
		return err
	}
	if err := renameCluster(filepath.Join(s.DataDir(), "global", "pg_control")); err != nil {
		return err
	}
	return s.resetWAL(ctx) // the WAL bears the identifier too
}

// resetWAL begins a new WAL, and sets the counters of a worn server.
func (s *Server) resetWAL(ctx context.Context) error {
	args := []string{"-D", s.DataDir()}
	if s.Wear != nil {
		args = append(args, s.Wear.counters()...)
	}
	return s.Run(ctx, "pg_resetwal", args...)
}

// InitAs makes the data directory as a copy of that of another server, which was shut down cleanly and has no
// replication slot. Both have one system identifier.
func (s *Server) InitAs(ctx context.Context, original *Server) error {
	if err := s.makeDir(); err != nil {
		return err
	}
	if err := copyTree(ctx, original.DataDir(), s.DataDir()); err != nil || s.Wear == nil {
		return err
	}
	return s.resetWAL(ctx)
}

func copyTree(ctx context.Context, from, to string) error {
	if out, err := exec.CommandContext(ctx, "cp", "-a", from, to).CombinedOutput(); err != nil {
		return fmt.Errorf("copy %s: %w: %s", from, err, out)
	}
	return nil
}

// renameCluster gives a data directory that is a copy a system identifier of its own, as
// initdb would have: it begins the control file, and a checksum ends what is in use of it.
func renameCluster(control string) error {
	b, err := os.ReadFile(control)
	if err != nil {
		return err
	}
	castagnoli := crc32.MakeTable(crc32.Castagnoli)
	for end := 128; end+4 <= min(len(b), 1024); end += 4 {
		if crc32.Checksum(b[:end], castagnoli) != binary.NativeEndian.Uint32(b[end:]) {
			continue
		}
		if _, err := rand.Read(b[:8]); err != nil {
			return err
		}
		b[7] &= 0x7f // read as a signed number by some
		binary.NativeEndian.PutUint32(b[end:], crc32.Checksum(b[:end], castagnoli))
		return os.WriteFile(control, b, 0o600)
	}
	return errors.New(control + ": no checksum found")
}
