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
	"strconv"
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

// HasOnlyCopy reports whether this ServerConfig.StoreDir has streams from its server's time alone, which Carry has not finished.
func HasOnlyCopy(dir string) bool {
	return exists(filepath.Join(dir, aloneDir, liveDir)) || !WasClustered(dir) && exists(filepath.Join(dir, streamsDir))
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// converts reports whether a server that starts in a cluster, or alone, finds a store of the other kind.
// It does not look for streams: they may be where this package does not expect them.
func converts(dir string, clustered bool) bool {
	if clustered {
		return !WasClustered(dir) && exists(filepath.Join(dir, liveDir))
	}
	return WasClustered(dir) || exists(filepath.Join(dir, aloneDir, liveDir))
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
		if err := setReplicas(dir, 1, 0); err != nil { // with 0 a consumer has as many as its stream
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

// setReplicas gives all streams and consumers of a store a number of replicas. The cluster cannot be asked
// for that: it may have no majority left. Nothing is written unless all descriptions are understood.
func setReplicas(dir string, ofStreams, ofConsumers int) error {
	streams, err := streamsIn(dir)
	if err != nil {
		return err
	}
	var all []description
	for _, name := range streams {
		stream := filepath.Join(dir, streamsDir, name)
		all = append(all, description{dir: stream, name: name, replicas: ofStreams})
		consumers, err := os.ReadDir(filepath.Join(stream, "obs"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		for _, c := range consumers {
			all = append(all, description{dir: filepath.Join(stream, "obs", c.Name()), name: name + "/" + c.Name(), replicas: ofConsumers})
		}
	}
	var understood []description
	for _, d := range all {
		if err := d.read(); err == nil {
			understood = append(understood, d)
		} else if holdsData(d.dir) { // a crash can leave the empty directory of a stream or consumer
			return fmt.Errorf("the description of %s is not understood: %w: to go on without that stream or consumer, move %s out of the store", d.name, err, d.dir)
		}
	}
	for _, d := range understood {
		if err := d.write(); err != nil {
			return err
		}
	}
	return nil
}

// holdsData reports whether a directory has a file that is not empty, or cannot be read.
func holdsData(dir string) bool {
	return filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if info, err := entry.Info(); err != nil || info.Size() == 0 {
			return err
		}
		return fs.ErrExist
	}) != nil
}

// description is the file in which JetStream keeps the configuration of a stream or consumer.
type description struct {
	dir      string
	name     string // STREAM or STREAM/CONSUMER, which is the key of the checksum
	replicas int    // to be written
	fields   map[string]json.RawMessage
}

const replicasField = "num_replicas"

// read does not verify the checksum: a crash during write leaves one that does not match.
func (d *description) read() error {
	text, err := os.ReadFile(filepath.Join(d.dir, server.JetStreamMetaFile))
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &d.fields); err != nil {
		return err
	}
	if _, ok := d.fields[replicasField]; !ok {
		return errors.New("it has no field " + replicasField)
	}
	return nil
}

// write replaces the file and its checksum.
func (d *description) write() error {
	d.fields[replicasField] = json.RawMessage(strconv.Itoa(d.replicas))
	text, err := json.Marshal(d.fields)
	if err != nil {
		return err
	}
	write := func(file string, text []byte) error {
		return durable.WriteFile(filepath.Join(d.dir, file), func(w io.Writer) error { _, err := w.Write(text); return err })
	}
	key := sha256.Sum256([]byte(d.name))
	sum, err := highwayhash.New64(key[:])
	if err != nil {
		return err
	}
	sum.Write(text)
	return errors.Join(write(server.JetStreamMetaFile, text), write(server.JetStreamMetaFileSum, fmt.Appendf(nil, "%x", sum.Sum(nil))))
}
