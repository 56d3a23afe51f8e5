// Package backup writes and reads a cluster's archive: images of the databases, and the logs of all
// shards. It knows the formats; package store holds the bytes, and sidecar/consumers/archiver decides what is
// written when.
//
//	CLUSTER_ID/log/POSITION-TIME-HASH   the next piece of every shard's log
//	CLUSTER_ID/images/ID/part-N         a part of an image, as package snapshot sends it
//	CLUSTER_ID/images/ID/manifest
//	CLUSTER_ID/notes/KIND-TIME-HASH     a gap, a hole, a parting, or a verified restore
//
// POSITION is the sum of the last slots of all logs, and HASH the beginning of the header's SHA-256.
//
// Invariants:
//
//   - Only chosen entries are archived, and no object is replaced. So two writers need no lock:
//     where their objects overlap, they agree.
//   - One history: pieces and images state the Link of their slots, and a Log returns no entry of a
//     piece that contradicts one. Objects of earlier releases have no links, and contradict nothing.
//   - An image's manifest is written last, after its source has confirmed the image. Parts without
//     a manifest are not an image.
//   - Nothing is returned that was not checked: a header against its checksum, its name, its cluster
//     and its signature; a body or part against the SHA-256 in a header.
//   - Nothing is stored whose header a reader would refuse.
//   - Positions give the order, and times do not. A time that contradicts the order is reported, and
//     makes nothing expire: see clocks.go.
//   - Headers are not encrypted, and hold no user data. So regions need no private key, and neither
//     do status, expiry and the check of checksums.
//   - Every release reads all earlier formats: see testdata/format1.
//
// # Format 1
//
// Integers are big-endian. A log object, a manifest and a note are:
//
//	size
//	   8  "QUORATE\n"
//	   2  format, 1
//	   4  length of the header, at most 16 MiB
//	      header: JSON, see type header
//	   4  length of the signature, at most 64 KiB; 0: not signed
//	      signature of all bytes up to the end of the header: JSON, see type signature
//	  32  SHA-256 of all the above
//	      body: zstd, within age if the header says so; at most 512 MiB before compression
//
// The body of a log object is the entries of its pieces, in the header's order: see AppendEntries.
// The body of a manifest is a snapshotpb.Manifest. A note has none. A part is only a body, of any
// size: snapshotpb.Chunk messages, each after its length as an unsigned varint.
//
// # Format 2
//
// Only the manifest of an image with further databases has this number. The parts of the first database are followed by
// those of each further one, in the order of the manifest. The header counts the databases, and does not name them.
package backup
