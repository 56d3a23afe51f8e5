// Package suite says which command runs which test, and runs a command's jobs on processors of their own.
//
// The folder plans has a file for make test, one for make test-gate, and one for each part of make test-long and of
// make test-release. Every test of the repository belongs to exactly one line of these files, and Load fails otherwise.
// So no test is forgotten, none runs twice, and every commit gets the same tests.
//
// A line has one of three forms, and # begins a comment:
//
//	[again] [race] [worn] [verbose] [NAME=VALUE…] ./FOLDER… [TEST…] [-FLAG…]
//	run [NAME=VALUE…] PROGRAM [ARGUMENT…]
//	setup [NAME=] PROGRAM [ARGUMENT…]
//
// The first form is a job for each folder: one process that runs the named tests. A line without names takes the folder's
// unnamed tests. ./FOLDER/... also takes the subfolders that no other line lists, and !./FOLDER leaves folders out.
// The word race adds the race detector, and worn gives the tests worn servers on PostgreSQL 15.
// The word verbose prints what the tests log, also if they pass.
// A line with the word again owns no test, but repeats tests under other conditions, such as a flag or the race detector.
// Without names, it repeats the folder's tests that do not belong to make test-release.
//
// The second form is a job that runs a program. The third runs a program before any job starts, because an installation must
// not fall between tests. With NAME=, the program's output becomes a variable. $NAME in values, flags and arguments is
// replaced by that variable, and $RESULTS is the directory for the events of go test.
//
// Jobs start in the order of their lines, so the longest should come first.
package suite
