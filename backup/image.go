package backup

import (
	"context"
	"fmt"
	"path"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"quorate/backup/store"
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/snapshot/snapshotpb"
)

// Image describes a complete image of all replicated databases.
type Image struct {
	ID string
	Writer
	Time          time.Time // when its snapshot existed: no commit in it is later
	Finished      time.Time
	Logs          []ImageLog
	ServerVersion uint32 // server_version_num of its source
	Bytes         int64  // as stored
	Parts         []Body // see partsOf
	Further       int    // how many databases it has beside the first

	hash       string
	recipients string
}

// ImageLog is where an image stands in one log.
type ImageLog struct {
	Group paxosgroup.GroupID `json:"group"`
	Shard string             `json:"shard"`
	Slot  paxosgroup.Slot    `json:"slot"` // the image holds exactly the slots up to here
	Base  []byte             `json:"base"` // at Slot, see paxosgroup.EncodeBase
	// Earlier is how many slots up to Slot a restore needs too, because a later commit may have pieces there.
	Earlier paxosgroup.Slot `json:"earlier,omitzero"`
	Link    Link            `json:"link,omitzero"` // at Slot
}

type imageHeader struct {
	ID            string     `json:"id"`
	Time          time.Time  `json:"time"`
	Logs          []ImageLog `json:"logs"`
	ServerVersion uint32     `json:"server_version_num"`
	Parts         []Body     `json:"parts"`
	Recipients    string     `json:"recipients,omitempty"` // see Keys.fingerprint
	Further       int        `json:"further_databases,omitempty"`
}

// Cut returns the slots that the image holds.
func (i *Image) Cut() Cut {
	cut := make(Cut, len(i.Logs))
	for _, l := range i.Logs {
		cut[l.Group] = l.Slot
	}
	return cut
}

// Taken returns when the image was taken, by the clock of its source. Time may be later: it is at
// least that of the last commit.
func (i *Image) Taken() time.Time {
	if !i.Finished.IsZero() && i.Finished.Before(i.Time) {
		return i.Finished
	}
	return i.Time
}

// Needs returns the slots after which a restore from the image needs the logs.
func (i *Image) Needs() Cut {
	cut := make(Cut, len(i.Logs))
	for _, l := range i.Logs {
		cut[l.Group] = l.Slot - min(l.Slot, l.Earlier)
	}
	return cut
}

// Meets reports whether a break lies in the way of a restore from the image.
func (i *Image) Meets(b Break) bool { return b.Ahead(i.Cut()) || b.Kind == Gap && b.Ahead(i.Needs()) }

func imageOf(h *header, manifestBytes int64) Image {
	img := Image{
		ID: h.Image.ID, Writer: Writer{h.Cluster, h.Region}, Time: h.Image.Time, Finished: h.Written, Logs: h.Image.Logs,
		ServerVersion: h.Image.ServerVersion, Bytes: manifestBytes, Parts: h.Image.Parts, hash: h.hash, recipients: h.Image.Recipients,
		Further: h.Image.Further,
	}
	for _, p := range img.Parts {
		img.Bytes += p.Bytes
	}
	return img
}

func (a *Archive) manifestName(id string) string { return a.clusterID + "/images/" + id + "/manifest" }

func (a *Archive) partName(id string, part int) string {
	return fmt.Sprintf("%s/images/%s/part-%d", a.clusterID, id, part)
}

// Images returns the images that have all their parts, in the order of their positions, and the
// manifests that cannot be used.
func (a *Archive) Images(ctx context.Context) ([]Image, []Problem, error) {
	listed, err := a.list(ctx, "images")
	if err != nil {
		return nil, nil, err
	}
	manifests := slices.DeleteFunc(listed, func(o store.Object) bool { return path.Base(o.Name) != "manifest" })
	// A listing is no snapshot: the first may have passed a part before it was written.
	if listed, err = a.list(ctx, "images"); err != nil {
		return nil, nil, err
	}
	sizes := make(map[string]int64, len(listed))
	for _, o := range listed {
		sizes[o.Name] = o.Bytes
	}
	images, problems, err := readAll(ctx, a, manifests, func(ctx context.Context, o store.Object) (Image, error) {
		h, rest, err := a.open(ctx, o.Name)
		if err != nil {
			return Image{}, err
		}
		defer rest.Close()
		if h.Image == nil || a.manifestName(h.Image.ID) != o.Name {
			return Image{}, damaged("it is not the manifest of this image")
		}
		for i, p := range h.Image.Parts {
			if size, ok := sizes[a.partName(h.Image.ID, i)]; !ok || size != p.Bytes {
				return Image{}, damaged("part-%d is missing, or not of the %d bytes that were written", i, p.Bytes)
			}
		}
		return imageOf(h, o.Bytes), h.Body.check(rest)
	})
	slices.SortStableFunc(images, compareImages)
	return images, problems, err
}

// ForOtherRecipients reports whether an image is known to be encrypted otherwise than what is written now.
func (a *Archive) ForOtherRecipients(img *Image) bool {
	return img.recipients != "" && img.recipients != a.keys.fingerprint()
}

// Manifest returns the description of an image's tables and parts.
func (a *Archive) Manifest(ctx context.Context, img Image) (*snapshotpb.Manifest, error) {
	name, m := a.manifestName(img.ID), &snapshotpb.Manifest{}
	raw, err := a.read(ctx, name, img.hash, true)
	if err == nil && (proto.Unmarshal(raw, m) != nil || countParts(m) != len(img.Parts) || len(m.Further) != img.Further) {
		err = damaged("its content is not the manifest that its header describes")
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return m, nil
}

// databaseParts says where an image has the parts of one database: its schema, and then those of its manifest.
type databaseParts struct {
	database entry.Database
	manifest *snapshotpb.Manifest
	first    int
}

func (d databaseParts) count() int { return len(d.manifest.GetParts()) + 1 }

// partsOf returns the parts of each database of an image, beginning with the first database.
func partsOf(m *snapshotpb.Manifest) []databaseParts {
	all := []databaseParts{{manifest: m}}
	for _, d := range m.Further {
		before := all[len(all)-1]
		all = append(all, databaseParts{entry.Database(d.Id), d.Manifest, before.first + before.count()})
	}
	return all
}

func countParts(m *snapshotpb.Manifest) (n int) {
	for _, d := range partsOf(m) {
		n += d.count()
	}
	return n
}
