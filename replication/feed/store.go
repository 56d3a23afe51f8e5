package feed

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/minio/highwayhash"
	"github.com/nats-io/nats-server/v2/server"

	"quorate/replication/durable"
)

// JetStream converts no store when a server joins a cluster or is left alone. In a cluster it deletes
// the streams that it had before, and alone it loads none that had replicas.

// Directories within ServerConfig.StoreDir.
const (
	liveDir    = server.JetStreamStoreDir
	streamsDir = liveDir + "/" + server.DEFAULT_GLOBAL_ACCOUNT + "/streams"
	raftDir    = liveDir + "/" + server.DEFAULT_SYSTEM_ACCOUNT + "/_js_"
	// aloneDir has the store that the server had alone, until its streams are in the cluster.
	aloneDir = "alone"
	spentDir = "spent" // what is being deleted
)

// WasClustered reports whether the server with this ServerConfig.StoreDir last ran in a cluster.
func WasClustered(dir string) bool { return exists(filepath.Join(dir, raftDir, metaGroup)) }

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// prepareStore makes a store fit for a server that starts in a cluster, or alone. After a crash it is repeated.
func prepareStore(dir string, clustered bool) error {
	live, alone := filepath.Join(dir, liveDir), filepath.Join(dir, aloneDir)
	switch {
	case clustered && !WasClustered(dir) && exists(filepath.Join(dir, streamsDir)):
		if err := discard(dir, aloneDir); err != nil {
			return err
		}
		if err := os.Mkdir(alone, 0o750); err != nil {
			return err
		}
		return move(live, filepath.Join(alone, liveDir))
	case clustered:
	case exists(filepath.Join(alone, liveDir)): // the cluster has not got all streams
		if err := discard(dir, liveDir); err != nil {
			return err
		}
		if err := move(filepath.Join(alone, liveDir), live); err != nil {
			return err
		}
		return discard(dir, aloneDir)
	case WasClustered(dir):
		if err := dropReplicas(dir); err != nil {
			return err
		}
		return discard(dir, raftDir)
	}
	return os.RemoveAll(filepath.Join(dir, spentDir))
}

func move(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(durable.SyncDir(filepath.Dir(to)), durable.SyncDir(filepath.Dir(from)))
}

// discard deletes a directory within dir, so that a crash leaves all of it or nothing.
func discard(dir, name string) error {
	spent := filepath.Join(dir, spentDir)
	if err := os.RemoveAll(spent); err != nil || !exists(filepath.Join(dir, name)) {
		return err
	}
	if err := move(filepath.Join(dir, name), spent); err != nil {
		return err
	}
	return os.RemoveAll(spent)
}

// streamsIn lists the streams of a store.
func streamsIn(dir string) (names []string, _ error) {
	entries, err := os.ReadDir(filepath.Join(dir, streamsDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") { // otherwise it is being deleted
			names = append(names, e.Name())
		}
	}
	return names, err
}

// dropReplicas gives all streams and consumers of a store one replica. The cluster cannot be asked for
// that: it may have no majority left.
func dropReplicas(dir string) error {
	streams, err := streamsIn(dir)
	if err != nil {
		return err
	}
	for _, name := range streams {
		stream := filepath.Join(dir, streamsDir, name)
		if err := setReplicas(stream, name, "1"); err != nil {
			return err
		}
		consumers, err := os.ReadDir(filepath.Join(stream, "obs"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, c := range consumers {
			if err := setReplicas(filepath.Join(stream, "obs", c.Name()), name+"/"+c.Name(), "0"); err != nil { // as its stream
				return err
			}
		}
	}
	return nil
}

// setReplicas rewrites the description of a stream or consumer, and its checksum, which is keyed by name.
func setReplicas(dir, name, replicas string) error {
	text, err := os.ReadFile(filepath.Join(dir, server.JetStreamMetaFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var fields map[string]json.RawMessage
	if json.Unmarshal(text, &fields) != nil || fields == nil {
		return nil // the server reports it
	}
	fields["num_replicas"] = json.RawMessage(replicas)
	if text, err = json.Marshal(fields); err != nil {
		return err
	}
	write := func(file string, text []byte) error {
		return durable.WriteFile(filepath.Join(dir, file), func(w io.Writer) error { _, err := w.Write(text); return err })
	}
	key := sha256.Sum256([]byte(name))
	sum, err := highwayhash.New64(key[:])
	if err != nil {
		return err
	}
	sum.Write(text)
	return errors.Join(write(server.JetStreamMetaFile, text), write(server.JetStreamMetaFileSum, fmt.Appendf(nil, "%x", sum.Sum(nil))))
}
