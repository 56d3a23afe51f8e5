// Package sqlmap tests that README.md and settings.txt in replication/catalog/objects agree with the source: the
// settings, the event triggers, and the functions that the page names. On request it prints what each file does,
// and who writes and reads each setting:
//
//	go test ./test/sqlmap -v -sqlmap.print
//
// The tests read text, and need no server. They find a setting where its name is written out.
// Of a Go package they know that it uses a setting, but not whether it writes or reads it.
package sqlmap
