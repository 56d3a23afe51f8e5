// Package archiverpb holds the messages of the archiver, generated from archiver.proto.
package archiverpb
