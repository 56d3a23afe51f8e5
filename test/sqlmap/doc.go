// Package sqlmap tests that replication/catalog/objects/README.md agrees with the source: its files, its
// settings with their writers and readers, its event triggers, and the functions that it names.
//
// The tests read text, and need no server. They find a setting where its name is written out.
// Of a Go package they know that it uses a setting, but not whether it writes or reads it.
package sqlmap
