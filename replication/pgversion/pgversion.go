// Package pgversion lists the versions of PostgreSQL that can be replicated, and the
// minor releases that must not be used.
package pgversion

import (
	"fmt"
	"strconv"
	"strings"
)

// The major versions that Quorate is written for. Others are refused, because it is
// unknown what they replicate. deploy/setup.sh has the same limits.
const (
	Oldest = 15
	Newest = 19
)

// NewestTested is the newest major version on which the tests have run. A newer one is accepted with a warning.
const NewestTested = 18

// Major returns 17 of "17.2 (Debian 17.2-1)" and of "17rc1", as a server tells them.
func Major(version string) int {
	digits := strings.IndexFunc(version, func(r rune) bool { return r < '0' || r > '9' })
	if digits < 0 {
		digits = len(version)
	}
	n, _ := strconv.Atoi(version[:digits])
	return n
}

// badDecoding maps a major version to the minor release whose logical decoding fails
// with "invalid memory alloc request size" when many transactions change the catalog
// while another one runs. The stream then ends at the same place every time, and no
// COMMIT returns. The next release has the fix.
var badDecoding = map[int]int{15: 13, 16: 9, 17: 5}

// Fault returns a known fault of a release that affects replication, and the release
// with the fix; "" if none is known. num is the server_version_num.
func Fault(num int) (text, mended string) {
	major, minor := num/10000, num%10000
	if bad, ok := badDecoding[major]; !ok || bad != minor {
		return "", ""
	}
	return fmt.Sprintf("logical decoding of PostgreSQL %d.%d can fail permanently with \"invalid memory alloc request size\", and commits then wait forever", major, minor),
		fmt.Sprintf("%d.%d", major, minor+1)
}
