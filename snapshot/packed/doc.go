// Package packed holds the image of one database as one stream of bytes. The log carries a new database in this form.
// Write produces the stream, and Open answers snapshot.Load from a file that holds it.
//
// Invariants:
//
//   - Whole: the last record is written only when the image is known to be valid. Open reads the whole
//     file, and refuses one that is cut short, damaged, reordered or followed by anything.
//   - Bounded: both ends keep the manifest and one chunk for each stream in memory.
//
// The stream begins with the 8 bytes "QRTIMAGE" and the version of the format, which is 1. Records follow.
// Numbers have 4 bytes, and are little-endian.
//
//	field     content
//	length    of the body: at most 256 MiB for the manifest, and 2 MiB for a chunk
//	body      a message of snapshot.proto
//	checksum  CRC-32C of the whole stream up to here, without the earlier checksums
//
// The first record is the Manifest. The Chunks of part 0 follow, then those of part 1, and so on; each part ends
// with its last chunk. The final record has no body.
//
// The image names no cluster and no slot, because the log that carries it does. It is not encrypted, and
// has the password verifiers of the source's roles.
package packed
