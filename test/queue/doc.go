// Package queue runs the tests of many packages as one queue of jobs.
//
// go test runs a package's tests in the order of their files, and knows nothing of what else the machine does. On two
// processors that wastes much time: a cluster mostly waits for leases and timeouts, more than three clusters at once lose
// their leases, and a long test that starts last runs alone. So Plan cuts the packages into jobs, and Run keeps up to
// three clusters and one other job going, with the longest jobs first. Each job has a Share of the processors.
//
// A job starts beside others only while an IdleGauge shows room. On processors that are busy already it would save no time,
// and would slow the others until their waits run out. So a slow machine runs fewer jobs at once.
//
// The tests of changed files come before all others, and those of changed packages next. If a slow machine reaches the
// time limit, the jobs that are left out are therefore those that a change is least likely to have broken. Among the
// others, Rotate gives each its turn at the front.
//
// The file durations.txt says how long each test has taken. A missing or outdated line costs only time.
package queue
