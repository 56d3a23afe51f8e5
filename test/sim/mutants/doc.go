// Package mutants shows that the simulator can fail: it breaks the consensus core, the
// runner's engine and the slot log in one place at a time, and expects the simulator to
// notice.
//
// Neither the shipped binaries nor the sources contain these bugs. The test writes
// changed copies of files, in which a variable guards each change, and builds one test
// binary of the simulator from them with go build's -overlay.
//
// The files table*_test.go describe the bugs, and testdata/mutants.tsv records the seed that caught each. A change of the simulated code makes a seed produce
// another run, so a recorded seed can stop catching its bug. Run make mutants after the last change of the core: it records new seeds, or shows that the
// simulator misses a bug.
//
//	make mutants                                                     # searches seeds 1 to 2000 for each bug and records the results
//	go test ./test/sim/mutants -v -mutants.all -mutants.only=lease   # only bugs with "lease" in their names; writes nothing
package mutants
