// Package diagnosis finds out what is wrong with a cluster. It has what paxosctl and the
// sidecars share: asking a region, measuring its clock, and comparing the regions. What
// a region finds out about itself is in package examination.
//
// Every region is asked at once and has limited time. One that does not answer has a
// report too, whose finding says so.
package diagnosis
